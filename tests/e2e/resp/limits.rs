//! Size limits must not leave a stale value behind, or keep an ordinary key from being cached.

use dsync_harness::cache::nodes::Nodes;

use super::connect;

async fn a_value_that_is_too_long_evicts_the_old_one(nodes: &Nodes, bytes: usize) {
    let mut client = connect(nodes, 0).await;
    let mut other = connect(nodes, 1).await;
    let refusal = format!("-REFUSED value is {bytes} bytes long: at most 524288 are allowed");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    let cases = [
        ("SET a ? EX 600", "?", "$-1 $3 old"),
        ("SETEX a 600 ?", "?", "$-1 $3 old"),
        ("SET a ? NX", "?", "$3 old $3 old"),
        ("MSET a ? b new", "?", "$-1 $-1"),
        ("MULTI;SET b new;SET a ?;EXEC", aborted, "$-1 $-1"),
        ("MULTI;SET a ?;SET a new;EXEC", aborted, "$-1 $3 old"),
        ("MULTI;SET a ?;DISCARD", "+OK", "$3 old $3 old"),
    ];
    for (commands, reply, left) in cases {
        other.expect(&[("MSET a old b old", "+OK"), ("GET a", "$3 old")]).await;
        let long = commands.replace('?', &"x".repeat(bytes));
        let last = client.pipeline(&long.split(';').collect::<Vec<_>>()).await.pop();
        assert_eq!(last, Some(reply.replace('?', &refusal)), "{commands}");
        assert_eq!(other.ask("MGET a b").await, format!("*2 {left}"), "{commands}");
    }
}

async fn data_survives_an_oversized_write(nodes: &Nodes) {
    let mut client = connect(nodes, 0).await;
    client.expect(&[("SELECT 1", "+OK"), ("SET k 1", "+OK")]).await;
    assert!(client.call(["SET", "k", &"x".repeat(600_000)]).await.starts_with("-REFUSED value is"));
    client.expect(&[("GET k", "$1 1")]).await;
}

async fn long_keys_are_cached_and_scanned(nodes: &Nodes) {
    let mut client = connect(nodes, 0).await;
    client.ask("SELECT 15").await;
    let [one, other] = ["1", "2"].map(|end| "k".repeat(1_023) + end);
    assert_eq!(client.call(["MSET", &one, "1", &other, "2"]).await, "+OK");
    assert_eq!(client.call(["MGET", &one, &other]).await, "*2 $1 1 $1 2");
    let listed = client.ask("KEYS kk*").await;
    assert_eq!(
        client.call(["DEL"].into_iter().chain(listed.split(' ').skip(2).step_by(2))).await,
        ":2"
    );
    assert_eq!(client.call(["EXISTS", &one, &other]).await, ":0");
}

async fn long_commands_leave_no_old_value(nodes: &Nodes) {
    let mut client = connect(nodes, 0).await;
    let absent: Vec<_> = (0..150).map(|n| format!("{n:060000}")).collect();
    let delete = format!("DEL a {} b", absent.join(" "));
    assert_eq!(client.pipeline(&["MSET a 1 b 1", &delete]).await, ["+OK", ":2"]);
    // A transaction cannot run in parts, so it is refused, and its keys are evicted.
    let reply = client.pipeline(&["MSET a 1 b 1", "MULTI", &delete, "EXEC"]).await.pop().unwrap();
    assert!(reply.starts_with("-EXECABORT"), "{reply}");
    client.expect(&[("EXISTS a b", ":0")]).await;

    // The bad key is in a later part than `a`.
    let pairs: Vec<_> = absent.iter().take(30).map(|key| format!("{key} 1")).collect();
    let reply = client.ask(&format!("MSET a 2 {} {} 1", pairs.join(" "), "k".repeat(70_000))).await;
    assert!(reply.starts_with("-REFUSED the key is too long"), "{reply}");
    client.expect(&[("EXISTS a", ":0")]).await;

    client.pipeline(&["MSET a 1 b 1", "MULTI", "SET a 2"]).await;
    client.pipeline(&vec![format!("SET c {}", "x".repeat(500_000)); 70]).await;
    client.ask("DEL b").await;
    assert!(client.ask("EXEC").await.starts_with("-EXECABORT"));
    client.expect(&[("EXISTS a b c", ":0")]).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn oversized_writes_leave_no_stale_value() {
        let nodes = Nodes::start(false, "CACHE_EVICT=0\n").await;
        for bytes in [600_000, 1_100_000] {
            a_value_that_is_too_long_evicts_the_old_one(&nodes, bytes).await;
        }
        data_survives_an_oversized_write(&nodes).await;
        long_keys_are_cached_and_scanned(&nodes).await;
        long_commands_leave_no_old_value(&nodes).await;
    }
}
