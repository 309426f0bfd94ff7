//! Files as Windows and spreadsheets save them are read correctly, or refused with the cause.

use super::shell_doubts::Shell;

/// Defines a filter that converts text to what `>` writes in Windows PowerShell.
const POWERSHELL: &str =
    r"powershell() { printf '\377\376'; sed 's/$/\r/' | iconv -f UTF-8 -t UTF-16LE; }";

#[tokio::test]
async fn a_list_in_utf16_gives_the_same_jobs_but_a_single_payload_keeps_its_bytes() {
    let text = format!(
        r"set -e; {POWERSHELL}
        printf 'Zoë\n\n \t\n 東京\n' | powershell > list
        dsctl queue push q --lines < list > /dev/null
        dsctl queue pop q -n 9 --ack -o jsonl | jq -r .payload
        dsctl queue push whole - < list > /dev/null
        dsctl queue pop whole -o jsonl | jq -r .payload_base64 | base64 -d | cmp - list"
    );
    assert_eq!(Shell::start().run(&text).await.expect(0).stdout, "Zoë\n 東京\n");
}

#[tokio::test]
async fn a_line_that_is_not_text_ends_the_push_with_its_cause() {
    let shell = Shell::start();
    for (queue, bytes, cause) in [
        ("latin1", r"a\nZo\353\n", "is not UTF-8"),
        ("unmarked", r"a\nb\0\n\0", "contains a NUL byte"),
        ("surrogate", r"\377\376a\0\n\0\0\330b\0\n\0", "is not UTF-16LE"),
        ("truncated", r"\377\376a\0\n\0b", "is not UTF-16LE"),
        ("macintosh", r"a\nb\rc\r", "contains a carriage return"),
        ("joined", r"a\n\357\273\277b\n", "begins with a byte order mark"),
    ] {
        let run = shell.run(&format!("printf '{bytes}' | dsctl queue push {queue} --lines")).await;
        let said = &run.expect(65).stderr;
        assert!(said.contains(&format!("line 2: the line {cause}")), "{queue}: {said}");
        let jobs = format!("dsctl queue pop {queue} -n 9 -o jsonl | jq -r .payload");
        assert_eq!(shell.run(&jobs).await.expect(0).stdout, "a\n", "{queue}");
    }
}

#[tokio::test]
async fn a_file_in_another_encoding_pushes_nothing() {
    let shell = Shell::start();
    shell.run(r#"printf '{"payload": 1}\n{"payload": "Zo\353"}\n' > list"#).await.expect(0);
    for push in
        ["push q --lines list", "push q --lines < list", "push q --jsonl list", "import q list"]
    {
        let run = shell.run(&format!("dsctl queue {push}")).await;
        assert!(run.expect(65).stderr.contains("line 2: the line is not UTF-8"), "{}", run.stderr);
        shell.run("dsctl queue stats q").await.expect(66);
    }
}

#[tokio::test]
async fn a_short_line_is_pushed_while_its_pipe_is_still_open() {
    let shell = Shell::start();
    for line in [r"a\n", r"\377\376a\0\n\0"] {
        let text = format!(
            "{{ printf '{line}'; dsctl queue pop q --wait 60s --ack -o jsonl > job; }} |
                dsctl queue push q --lines > /dev/null; jq -r .payload job"
        );
        assert_eq!(shell.run(&text).await.expect(0).stdout, "a\n", "{line}");
    }
}

#[tokio::test]
async fn a_file_of_a_node_is_never_read_with_replacement_characters() {
    let shell = Shell::start();
    let check = "dsd --env-file node.env --check-config";
    for (files, why) in [
        (r"printf '\377\376A\0=\0\0\330\n\0' > node.env", "node.env:1: the line is not UTF-16LE"),
        (
            r"printf '\377\376a\0\0\330' > password
            printf 'NODE_TYPE=all\nREDIS_HOST=localhost\nREDIS_PASSWORD_FILE=password' > node.env",
            "REDIS_PASSWORD_FILE cannot be read: line 1: the line is not UTF-16LE",
        ),
        (
            r"printf 'NODE_TYPE=all\nREDIS_HOST=localhost' > node.env
            export REDIS_PASSWORD=$'\357\273\277hunter2'",
            r"REDIS_PASSWORD contains the invisible character '\u{feff}'",
        ),
    ] {
        let run = shell.run(&format!("{files}\n{check}")).await;
        assert!(run.expect(78).stderr.contains(why), "{}", run.stderr);
    }
}

#[tokio::test]
async fn dsctl_reads_a_ca_file_from_powershell_and_names_a_binary_one() {
    let shell = Shell::start();
    let authority = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
    std::fs::write(shell.folder().join("ca.cer"), authority.cert.der()).unwrap();
    let text = format!(
        "set -e; {POWERSHELL}
        {{ echo -----BEGIN CERTIFICATE-----; base64 ca.cer; echo -----END CERTIFICATE-----; }} |
            powershell > saved.pem
        dsctl init --authority saved.pem --cluster c"
    );
    shell.run(&text).await.expect(0);
    let run = shell.run("dsctl init --authority ca.cer --cluster c").await;
    assert!(run.expect(78).stderr.contains("DER"), "{}", run.stderr);
}
