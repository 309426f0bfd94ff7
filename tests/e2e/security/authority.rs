//! Certificates from a custom certificate authority, for TLS between nodes and to Redis.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dsd::security::Security;
use dsync::secure::{ClusterSecret, Fingerprint};
use dsync_core::access::Right;
use dsync_core::config::{Secret, Security as Given, TlsFiles};
use dsync_core::node::Role;
use dsync_harness::process::node::Node;
use dsync_harness::process::ports::Ports;
use dsync_harness::process::{Access, Cluster, Plan, Redis, RedisPlan, dsctl, machines};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use rustix::process::Signal;
use tempfile::TempDir;

use super::well_behaved;

const SECRET: ClusterSecret = ClusterSecret::new([3; 32]);

/// A certificate authority, and the folder that holds its files.
struct Authority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

fn pem(kind: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).unwrap()).collect();
    format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", lines.join("\n"))
}

fn params_with_common_name(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl Authority {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let mut params = params_with_common_name("an authority of our own");
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = params.self_signed(&key).unwrap();
        std::fs::write(folder.path().join("ca.pem"), pem("CERTIFICATE", own.der())).unwrap();
        Self { folder, issuer: Issuer::new(params, key) }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn ca(&self) -> String {
        self.file("ca.pem").display().to_string()
    }

    /// Signs a certificate for `subject`, and returns the paths of the certificate and its key.
    fn sign(&self, name: &str, subject: SanType) -> (String, String) {
        self.sign_until(name, vec![subject], 4_000)
    }

    /// Signs a certificate that is valid until the end of `year`, and returns its and its key's
    /// paths.
    fn sign_until(&self, name: &str, subjects: Vec<SanType>, year: i32) -> (String, String) {
        let mut params = params_with_common_name(name);
        let key = KeyPair::generate().unwrap();
        params.subject_alt_names = subjects;
        params.not_after = date_time_ymd(year, 12, 31);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let files = [format!("{name}.pem"), format!("{name}.key")].map(|name| self.file(&name));
        let [certificate_file, key_file] = &files;
        std::fs::write(certificate_file, pem("CERTIFICATE", certificate.der())).unwrap();
        std::fs::write(key_file, pem("PRIVATE KEY", &key.serialize_der())).unwrap();
        let [certificate, key] = files.map(|file| file.display().to_string());
        (certificate, key)
    }

    /// Signs a certificate for the space-separated URIs, and returns the node settings that use it.
    fn tls_settings(&self, name: &str, uri: &str) -> String {
        self.tls_settings_until(name, uri, 4_000)
    }

    fn tls_settings_until(&self, name: &str, uri: &str, year: i32) -> String {
        let uris = uri.split(' ').map(|uri| SanType::URI(uri.try_into().unwrap())).collect();
        let (certificate, key) = self.sign_until(name, uris, year);
        format!("TLS_CA={}\nTLS_CERT={certificate}\nTLS_KEY={key}\n", self.ca())
    }
}

fn append_settings(node: &Node, lines: &str) {
    let file = std::fs::OpenOptions::new().append(true).open(&node.env_file);
    file.unwrap().write_all(lines.as_bytes()).unwrap();
}

/// Returns the fingerprint that `dsctl init` prints for `authority`.
///
/// `dsctl` also requires the cluster's name, because one CA may sign for several clusters.
async fn fingerprint_from_dsctl(authority: &Authority) -> Fingerprint {
    let secret = authority.file("cluster.secret");
    std::fs::write(&secret, SECRET.print()).unwrap();
    let secret = secret.display().to_string();
    let ca = authority.ca();
    let init = ["init", "--secret", &secret, "--authority", &ca, "--no-context", "-o", "json"];
    dsctl::run("", &init).await.expect(64);
    let made = dsctl::run("", &[&init[..], &["--cluster", "prod"]].concat()).await.ok();
    let print = made.get("authority").and_then(|it| it.as_str()).unwrap().to_owned();
    // `context export` must derive the same fingerprint from a node's environment.
    let mut export = dsctl::command("", &["context", "export"]);
    let uri = "dsync://prod/lock/any".try_into().unwrap();
    let (own, _) = authority.sign("any", SanType::URI(uri));
    export.envs([("CLUSTER_SECRET_FILE", &secret), ("TLS_CA", &ca), ("TLS_CERT", &own)]);
    let exported = dsctl::run_command(export).await.ok();
    let at = |path: &str| exported.pointer(path).and_then(|it| it.as_str());
    assert_eq!(at("/access/authorities/0"), Some(&*print));
    assert_eq!(at("/access/cluster"), Some("prod"));
    Fingerprint::parse(&print).unwrap()
}

#[tokio::test]
async fn nodes_with_a_custom_ca_must_match_their_node_and_cluster_names() {
    let authority = Authority::new();
    let authorities = vec![fingerprint_from_dsctl(&authority).await];
    Access { authorities, ..Access::of(&[SECRET], Right::Admin) }.enter();
    let lines = format!("CLUSTER_SECRET={}\n", SECRET.print());
    let mut cluster = Cluster::prepare(Plan { lines, ..Plan::default() });
    let mine = |node: &str| authority.tls_settings(node, &format!("dsync://prod/lock/{node}"));
    for at in [0, 1] {
        let node = cluster.node(at);
        append_settings(node, &mine(&node.name));
    }
    // Give the third node the second node's certificate first, and then one of another cluster.
    let node = cluster.node(2);
    let others = mine("node-lock-2");
    append_settings(node, &others);
    node.spawn();
    assert_eq!(node.exit_code(Duration::from_secs(20)).await, 78, "{}", node.tail(20));
    let told = "it needs the URI dsync://CLUSTER/lock/node-lock-3";
    assert!(node.logged().contains(told), "{}", node.tail(20));
    let elsewhere = authority.tls_settings("elsewhere", "dsync://test/lock/node-lock-3");
    node.edit_env_file(&others, &elsewhere);
    cluster.spawn_all().await;
    cluster
        .wait_until("the name of the stranger in a log", async || {
            let log = cluster.nodes.first()?.logged();
            log.contains("names dsync://test/lock/node-lock-3").then_some(())
        })
        .await;
    assert!(cluster.leader().await.is_none(), "a cluster forms of all its nodes");
    let node = cluster.node(2);
    node.signal(Signal::TERM);
    node.exit_code(Duration::from_secs(20)).await;
    node.edit_env_file(&elsewhere, &mine("node-lock-3"));
    node.spawn();
    cluster.wait_for_leader().await;
    cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
    // A client must not send its token to a different cluster that uses the same CA.
    let mut other = dsctl::command(&cluster.endpoints(), &["lock", "show", "a"]);
    other.env("DSCTL_CLUSTER", "test");
    let refused = dsctl::run_command(other).await;
    assert_ne!(refused.code, 0, "{refused}");
    assert!(refused.stderr.contains("names dsync://prod/lock/"), "{refused}");
}

/// Both `--check-config` and startup reject certificates that the other nodes would not accept.
#[tokio::test]
async fn invalid_certificates_fail_the_config_check_and_startup() {
    let (authority, other) = (Authority::new(), Authority::new());
    let uri = "dsync://prod/lock/node-lock-1";
    let foreign = other.tls_settings("foreign", uri).replace(&other.ca(), &authority.ca());
    let good = authority.tls_settings("good", uri);
    let lines = format!("CLUSTER_SECRET={}\n", SECRET.print());
    let mut cluster = Cluster::prepare(Plan { size: 1, lines, ..Plan::default() });
    let node = cluster.node(0);
    let mut before = String::new();
    for (lines, told) in [
        (foreign, "no CA in TLS_CA has signed the certificate"),
        (authority.tls_settings_until("old", uri, 2_001), "the certificate has expired"),
        (good.replace("good.key", "old.key"), "TLS_KEY"),
        (good.replace("ca.pem", "none.pem"), "none.pem cannot be read"),
    ] {
        if before.is_empty() {
            append_settings(node, &lines);
        } else {
            node.edit_env_file(&before, &lines);
        }
        before = lines;
        for arguments in [&["--check-config"][..], &[]] {
            node.spawn_with(arguments);
            assert_eq!(node.exit_code(Duration::from_secs(20)).await, 78, "{}", node.tail(20));
            assert!(node.tail(3).contains(told), "{told}: {}", node.tail(20));
        }
    }
}

/// Starts a Redis with a TLS port in addition to the plain port that the test harness uses.
async fn start_tls_redis(authority: &Authority, ports: &mut Ports) -> (Redis, u16) {
    let port = ports.take();
    let here = SanType::IpAddress([127, 0, 0, 1].into());
    let (certificate, key) = authority.sign("redis", here);
    let args = [
        ("--tls-port", port.to_string()),
        ("--tls-cert-file", certificate),
        ("--tls-key-file", key),
        ("--tls-ca-cert-file", authority.ca()),
        ("--tls-auth-clients", "no".to_owned()),
    ];
    let args = args.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect();
    let plan = RedisPlan { append_only: true, args, ..RedisPlan::default() };
    (Redis::start(plan).await, port)
}

fn prepare_node_on_tls_redis(role: Role, port: u16, ca: &Path) -> Cluster {
    let lines = format!(
        "REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\nREDIS_TLS=true\nREDIS_TLS_CA={}\n",
        ca.display()
    );
    Cluster::prepare(Plan { role: Some(role), size: 1, lines, ..Plan::default() })
}

#[tokio::test]
async fn redis_over_tls_works_only_with_the_right_ca() {
    let (authority, other) = (Authority::new(), Authority::new());
    let mut ports = Ports::claim();
    let (_redis, port) = start_tls_redis(&authority, &mut ports).await;
    for role in [Role::Queue, Role::Cache] {
        let mut cluster = prepare_node_on_tls_redis(role, port, &authority.file("ca.pem"));
        cluster.spawn_all().await;
        let client = cluster.client("good");
        let call = async || well_behaved::call(&client, role, "good").await.ok();
        cluster.wait_until("a call, which needs Redis at least once", call).await;
    }
    let mut cluster = prepare_node_on_tls_redis(Role::Queue, port, &other.file("ca.pem"));
    cluster.spawn_all().await;
    cluster
        .wait_until("the reason in the log", async || {
            let log = cluster.nodes.first()?.logged();
            (log.contains("invalid peer certificate") && log.contains("REDIS_TLS_CA must contain"))
                .then_some(())
        })
        .await;
    let mut cluster = prepare_node_on_tls_redis(Role::Queue, port, &other.file("none.pem"));
    cluster.spawn_all().await;
    let node = cluster.node(0);
    node.exit_code(Duration::from_secs(20)).await;
    let told = "REDIS_TLS_CA: ";
    assert!(node.logged().contains(told) && node.logged().contains("none.pem"), "{}", node.tail(9));
}

/// Errors name the setting with the invalid file or secret, but never contain the secret itself.
#[test]
fn invalid_security_settings_are_reported_without_leaking_secrets() {
    let authority = Authority::new();
    let (certificate, key) =
        authority.sign("a", SanType::URI("dsync://a/lock/a".try_into().unwrap()));
    let (_, foreign) = authority.sign("b", SanType::URI("dsync://a/lock/b".try_into().unwrap()));
    let noise = authority.file("noise").display().to_string();
    std::fs::write(&noise, "hunter2").unwrap();
    let good = Given {
        secret: Some(Secret::new(SECRET.print())),
        tls: Some(TlsFiles { ca: authority.ca(), cert: certificate, key }),
        ..Given::default()
    };
    let open = |given: Given| {
        let mut config = dsd::app::dev::lock_node_config(0, &[1], Path::new("unused"));
        "a".clone_into(&mut config.node_id);
        config.security = given;
        Security::open(&config).map(|open| open.is_some())
    };
    assert_eq!(open(good.clone()), Ok(true));
    let as_on_windows = |file: &str| {
        let saved = format!("{file}.windows");
        let text = std::fs::read_to_string(file).unwrap().replace('\n', "\r\n");
        std::fs::write(&saved, format!("\u{feff}{text}")).unwrap();
        saved
    };
    let files = good.tls.clone().unwrap();
    let saved = TlsFiles {
        ca: as_on_windows(&files.ca),
        cert: as_on_windows(&files.cert),
        key: as_on_windows(&files.key),
    };
    assert_eq!(open(Given { tls: Some(saved), ..good.clone() }), Ok(true));
    let tls = |change: &dyn Fn(&mut TlsFiles)| {
        let mut files = good.tls.clone().unwrap();
        change(&mut files);
        Given { tls: Some(files), ..good.clone() }
    };
    let hunter = || Some(Secret::new("hunter2"));
    for (given, why) in [
        (Given { secret: hunter(), ..good.clone() }, "CLUSTER_SECRET is not a cluster secret"),
        (Given { previous: hunter(), ..good.clone() }, "CLUSTER_SECRET_PREVIOUS is not a cluster"),
        (Given { tokens_file: Some(noise.clone()), ..good.clone() }, "TOKENS_FILE "),
        (
            Given { tokens_file: Some("/none".to_owned()), ..good.clone() },
            "TOKENS_FILE /none: it does not exist",
        ),
        (tls(&|files| files.ca.clone_from(&noise)), "TLS_CA: "),
        (tls(&|files| files.cert = "/none".to_owned()), "TLS_CERT: /none cannot be read"),
        (tls(&|files| files.key.clone_from(&noise)), "TLS_KEY: "),
        (tls(&|files| files.key.clone_from(&foreign)), "TLS_KEY: "),
    ] {
        let told = open(given).unwrap_err();
        assert!(told.contains(why) && !told.contains("hunter2"), "{why}: {told}");
    }
}

#[tokio::test]
async fn a_node_reports_when_its_certificate_expires() {
    let authority = Authority::new();
    let mut params = params_with_common_name("n");
    let key = KeyPair::generate().unwrap();
    params.subject_alt_names =
        vec![SanType::URI("dsync://prod/lock/node-lock-1".try_into().unwrap())];
    params.not_after = (std::time::SystemTime::now() + Duration::from_hours(72)).into();
    let cert = authority.file("n.pem");
    let own = authority.file("n.key");
    std::fs::write(
        &cert,
        pem("CERTIFICATE", params.signed_by(&key, &authority.issuer).unwrap().der()),
    )
    .unwrap();
    std::fs::write(&own, pem("PRIVATE KEY", &key.serialize_der())).unwrap();
    let tls = TlsFiles {
        ca: authority.ca(),
        cert: cert.display().to_string(),
        key: own.display().to_string(),
    };
    let mut config = dsd::app::dev::lock_node_config(0, &[1], Path::new("unused"));
    "node-lock-1".clone_into(&mut config.node_id);
    config.security =
        Given { secret: Some(Secret::new(SECRET.print())), tls: Some(tls), ..Given::default() };
    let security = Security::open(&config).unwrap().unwrap();
    assert_eq!((security.seconds_until_certificate_expiry().unwrap() + 3_600) / 86_400, 3);
    let problem = security.certificate_expiry_problem().unwrap();
    assert!(
        problem.what.summary.contains(&format!("expires at {}", params.not_after.date())),
        "{problem:?}"
    );
}

mod long {
    use super::*;

    /// Follows the steps of a CA rotation: trust both CAs, replace the certificates, drop the old CA.
    #[tokio::test]
    async fn certificates_and_their_authority_are_replaced_without_a_restart() {
        let (old, new) = (Authority::new(), Authority::new());
        let lines = format!("CLUSTER_SECRET={}\n", SECRET.print());
        let mut cluster = Cluster::prepare(Plan { lines, ..Plan::default() });
        let lines_of = |authority: &Authority, node: &Node| {
            authority.tls_settings(&node.name, &format!("dsync://prod/lock/{}", node.name))
        };
        cluster.nodes.iter().for_each(|node| append_settings(node, &lines_of(&old, node)));
        let first = fingerprint_from_dsctl(&old).await;
        let second = fingerprint_from_dsctl(&new).await;
        Access { authorities: vec![first], ..Access::of(&[SECRET], Right::Admin) }.enter();
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let all_say = async |text: &str, times: usize| {
            let have = async || {
                cluster
                    .nodes
                    .iter()
                    .all(|node| node.logged().matches(text).count() >= times)
                    .then_some(())
            };
            cluster.wait_until(text, have).await;
        };
        let replace = |name: &str| {
            for node in &cluster.nodes {
                let file = format!("{}.{name}", node.name);
                std::fs::rename(new.file(&file), old.file(&file)).unwrap();
            }
        };
        let both = [old.ca(), new.ca()].map(|file| std::fs::read_to_string(file).unwrap());
        std::fs::write(old.ca(), both.concat()).unwrap();
        all_say("were read again", 1).await;
        cluster.nodes.iter().for_each(|node| drop(lines_of(&new, node)));
        replace("pem");
        all_say("the earlier certificates stay in use", 1).await;
        cluster.dsctl(&["lock", "acquire", "a"]).await.expect(0);
        replace("key");
        all_say("were read again", 2).await;
        std::fs::copy(new.ca(), old.ca()).unwrap();
        all_say("were read again", 3).await;

        // A node that has never known the old CA is trusted by the others, and trusts them.
        Access { authorities: vec![second], ..Access::of(&[SECRET], Right::Admin) }.enter();
        cluster.node(0).kill();
        cluster.node(0).spawn();
        cluster.wait_for_convergence().await;
        cluster.dsctl(&["lock", "acquire", "b", "--timeout", "20s"]).await.expect(0);
        assert!(cluster.nodes.iter().skip(1).all(|node| node.start_count() == 1));
    }

    #[tokio::test]
    async fn a_node_with_all_roles_needs_a_certificate_that_lists_every_role() {
        let authority = Authority::new();
        let authorities = vec![fingerprint_from_dsctl(&authority).await];
        Access { authorities, ..Access::of(&[SECRET], Right::Admin) }.enter();
        let mut cluster = machines::prepare(2, 2, &format!("CLUSTER_SECRET={}", SECRET.print()));
        let node = cluster.node(0);
        append_settings(node, &authority.tls_settings("m1", "dsync://prod/lock/m1"));
        node.spawn();
        assert_eq!(node.exit_code(Duration::from_secs(20)).await, 78, "{}", node.tail(20));
        assert!(node.logged().contains("dsync://CLUSTER/queue/m1"), "{}", node.tail(20));

        let uris =
            |node: &str| Role::ALL.map(|role| format!("dsync://prod/{role}/{node}")).join(" ");
        authority.tls_settings("m1", &uris("m1"));
        append_settings(cluster.node(1), &authority.tls_settings("m2", &uris("m2")));
        machines::start_and_initialize(&mut cluster).await;
        machines::put(&cluster, "a").await;
    }
}
