//! A watch on a leader's lock reports the leader's note, and survives an outage. The Python watch
//! is tested with the Python client.

use std::process::Stdio;

use dsync_harness::process::{Cluster, dsctl};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;

async fn read_until_line_with(
    lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>,
    text: &str,
) -> String {
    loop {
        let line = lines.next_line().await.unwrap().unwrap();
        if line.contains(text) {
            return line;
        }
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn every_watch_reports_the_note_of_the_next_leader_after_an_outage() {
        let mut cluster = Cluster::start(3).await;
        let lead =
            |owner, note| ["lock", "acquire", "l", "--owner", owner, "--note", note, "--ttl", "1h"];
        cluster.dsctl(&lead("a", "at-a")).await.expect(0);

        let mut library = dsync::lock::watch(&cluster.client("follower"), "l").await.unwrap();
        let first = library.next().await.unwrap();
        assert_eq!((first.is_granted, first.note.as_deref()), (true, Some("at-a")));
        let library =
            tokio::spawn(
                async move { [library.next().await.unwrap(), library.next().await.unwrap()] },
            );
        let words = ["lock", "show", "l", "--watch", "-o", "jsonl", "--timeout", "3s"];
        let mut command =
            tokio::process::Command::from(dsctl::command(&cluster.endpoints(), &words));
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut printed = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut remarks = BufReader::new(child.stderr.take().unwrap()).lines();
        read_until_line_with(&mut printed, "at-a").await;
        let mut stream = TcpStream::connect(&cluster.node(0).listen).await.unwrap();
        stream.write_all(b"GET /v1/lock/events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut streamed = BufReader::new(stream).lines();
        read_until_line_with(&mut streamed, "id: ").await;

        for at in [1, 2] {
            cluster.node(at).kill();
        }
        read_until_line_with(&mut remarks, "still watching").await;
        read_until_line_with(&mut streamed, ": unavailable").await;
        cluster.spawn_all().await;
        cluster.wait_for_convergence().await;
        cluster
            .dsctl(&["lock", "release", "l", "--token", &first.token.0.to_string()])
            .await
            .expect(0);
        cluster.dsctl(&lead("b", "at-b")).await.expect(0);

        let [released, granted] = library.await.unwrap();
        assert_eq!((released.is_granted, released.token), (false, first.token));
        assert_eq!((granted.note.as_deref(), granted.time.is_some()), (Some("at-b"), true));
        for line in [
            read_until_line_with(&mut printed, "granted").await,
            read_until_line_with(&mut streamed, "\"granted\"").await,
        ] {
            assert!(line.contains(r#""note":"at-b""#) && line.contains(r#""time":"2"#), "{line}");
        }
    }
}
