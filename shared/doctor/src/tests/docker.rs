use std::collections::BTreeMap;

use dsync_core::problem::CheckId;

use super::*;

fn node(name: &str, port: u16, peers: &str) -> Service {
    let environment = [
        ("NODE_TYPE", "lock".to_owned()),
        ("NODE_ID", name.replace('_', "-")),
        ("NODE_PORT", port.to_string()),
        ("PEER_ADDRESSES", peers.to_owned()),
        ("CLUSTER_SECRET_FILE", "/etc/dsync/cluster.secret".to_owned()),
    ];
    Service {
        name: name.to_owned(),
        environment: environment.map(|(key, value)| (key.to_owned(), value)).into(),
        networks: vec!["dist_sys_net".to_owned()],
        volumes: vec!["data".to_owned()],
        ports: vec![Port {
            published: Some(format!("127.0.0.1:{port}")),
            target: port.to_string(),
            protocol: "tcp".to_owned(),
        }],
        ..Service::default()
    }
}

const TEXT: &str = "FROM rust:1 AS build\nCOPY Cargo.toml src ./\nRUN cargo build \\\n  --locked\n\
                    FROM debian:bookworm-slim\nCOPY --from=build /x /y\nCMD [\"/y\"]\n";

fn healthy_project() -> DockerObservation {
    let there = |version: &str| Tool::There(version.to_owned());
    let redis = Service {
        name: "redis".to_owned(),
        networks: vec!["dist_sys_net".to_owned()],
        health: Some("CMD redis-cli ping".to_owned()),
        ..Service::default()
    };
    let mut second = node("node_2", 8002, "node_1:8001");
    second.environment.insert("REDIS_HOST".to_owned(), "redis".to_owned());
    second.depends_on = vec![("redis".to_owned(), "service_healthy".to_owned())];
    let dockerfile = DockerfileObservation {
        path: "docker/Dockerfile.node".to_owned(),
        text: Some(TEXT.to_owned()),
        context: true,
        sources: [("Cargo.toml".to_owned(), (true, false)), ("src".to_owned(), (true, false))]
            .into(),
        locked: Some(parse_locked_packages("[[package]]\nname = \"tokio\"\n")),
    };
    DockerObservation {
        client: there("28.0"),
        engine: there("28.0"),
        compose_tool: there("2.30"),
        compose_command: "docker compose",
        buildx: there("0.17"),
        path: "docker/docker-compose.yml".to_owned(),
        compose: Ok(Compose {
            services: vec![redis, node("node_1", 8001, "node_2:8002"), second],
            networks: ["dist_sys_net".to_owned()].into(),
            volumes: ["data".to_owned()].into(),
        }),
        dockerfiles: BTreeMap::from([("node_1".to_owned(), dockerfile)]),
        machine: Some((8, 16 << 30)),
        disk_free: Some(100 << 30),
        inodes_free: Some(1 << 20),
        containers: Vec::new(),
        volumes: vec!["docker_redis_data".to_owned()],
    }
}

#[track_caller]
fn assert_root_cause(
    change: impl FnOnce(&mut DockerObservation),
    verdict: Verdict,
    id: CheckId,
    says: &str,
) {
    let mut docker = healthy_project();
    change(&mut docker);
    let report = check_docker(&docker);
    let root = report.root_cause.clone().unwrap_or_else(|| panic!("{report:#?}"));
    assert_eq!((report.verdict, root.id), (verdict, id), "{report:#?}");
    let check = report.checks.iter().find(|check| check.id == id && check.is_finding()).unwrap();
    let text =
        format!("{} {} {}", check.summary, check.evidence.join(" "), check.fix.clone().unwrap());
    assert!(text.contains(says), "{text}");
}

#[test]
fn valid_compose_project_is_healthy() {
    let report = check_docker(&healthy_project());
    assert!(report.is_healthy(), "{report:#?}");
}

#[test]
fn tools_that_are_missing_are_skipped() {
    let changes: [fn(&mut DockerObservation); 3] = [
        |docker| docker.client = Tool::Missing,
        |docker| docker.compose_tool = Tool::Missing,
        |docker| docker.buildx = Tool::Missing,
    ];
    for change in changes {
        let mut docker = healthy_project();
        change(&mut docker);
        let report = check_docker(&docker);
        assert!(report.is_healthy(), "{report:#?}");
        assert!(report.checks.iter().any(|check| check.status == Status::Skip), "{report:#?}");
    }
    let down = Tool::Down("Cannot connect to the Docker daemon".to_owned());
    assert_root_cause(
        |docker| docker.engine = down,
        Verdict::Failed,
        CheckId::DockerEngine,
        "systemctl start docker",
    );
    let denied = Tool::Denied("permission denied on the socket".to_owned());
    assert_root_cause(
        |docker| docker.engine = denied,
        Verdict::Failed,
        CheckId::DockerPermission,
        "usermod -aG docker",
    );
}

fn service<'a>(docker: &'a mut DockerObservation, name: &str) -> &'a mut Service {
    let compose = docker.compose.as_mut().unwrap();
    compose.services.iter_mut().find(|service| service.name == name).unwrap()
}

fn set(docker: &mut DockerObservation, key: &str, value: &str) {
    service(docker, "node_2").environment.insert(key.to_owned(), value.to_owned());
}

#[test]
fn inconsistencies_in_a_compose_file_are_reported() {
    use Verdict::Failed;
    let broken = |docker: &mut DockerObservation| {
        docker.compose = Err("line 3: expected a mapping".to_owned());
    };
    assert_root_cause(broken, Failed, CheckId::ComposeFile, "line 3");
    let network = |docker: &mut DockerObservation| {
        service(docker, "node_2").networks.push("dist_sys".to_owned());
    };
    assert_root_cause(
        network,
        Failed,
        CheckId::ComposeDefinitions,
        "dist_sys is not listed under networks:",
    );
    let volume = |docker: &mut DockerObservation| {
        service(docker, "node_2").volumes = vec!["lost".to_owned()];
    };
    assert_root_cause(
        volume,
        Failed,
        CheckId::ComposeDefinitions,
        "lost is not listed under volumes:",
    );
    let off = |docker: &mut DockerObservation| service(docker, "node_2").networks.clear();
    assert_root_cause(off, Failed, CheckId::ComposeNetwork, "node_2 is not on dist_sys_net");
    let twice = |docker: &mut DockerObservation| {
        set(docker, "NODE_PORT", "8001");
        let ports = service(docker, "node_1").ports.clone();
        service(docker, "node_2").ports = ports;
        service(docker, "node_1")
            .environment
            .insert("PEER_ADDRESSES".to_owned(), "node_2:8001".to_owned());
    };
    assert_root_cause(twice, Failed, CheckId::PublishedPorts, "two services publish port 8001");
    let fixed = |docker: &mut DockerObservation| {
        let service = service(docker, "node_2");
        (service.container_name, service.replicas) = (Some("n".to_owned()), 3);
    };
    assert_root_cause(fixed, Failed, CheckId::ContainerNames, "container_name: n");
    assert_root_cause(
        |docker| set(docker, "NODE_ID", "node-1"),
        Failed,
        CheckId::ComposeNodeIds,
        "node_1 and node_2",
    );
    let port = |docker: &mut DockerObservation| {
        service(docker, "node_2").ports[0].target = "8003".to_owned();
    };
    assert_root_cause(port, Failed, CheckId::ComposeListenPorts, "NODE_PORT=8002, ports: …:8003");
    for (peers, why) in [
        ("node_9:8001", "there is no service node_9"),
        ("node_1:8009", "node_1 has NODE_PORT=8001"),
        ("localhost:8001", "localhost is the container itself"),
    ] {
        assert_root_cause(
            |docker| set(docker, "PEER_ADDRESSES", peers),
            Failed,
            CheckId::ComposePeerNames,
            why,
        );
    }
    assert_root_cause(
        |docker| set(docker, "REDIS_HOST", "localhost"),
        Failed,
        CheckId::ComposeRedisHost,
        "REDIS_HOST: redis",
    );
    assert_root_cause(
        |docker| service(docker, "redis").health = None,
        Failed,
        CheckId::HealthChecks,
        "which has no health check",
    );
    let curl = |docker: &mut DockerObservation| {
        service(docker, "node_2").health = Some("CMD curl -f localhost".to_owned());
    };
    assert_root_cause(curl, Failed, CheckId::HealthChecks, "healthcheck");
}

#[test]
fn variables_are_expanded_and_unknown_ones_cause_no_finding() {
    for (text, value) in [
        ("${REDIS_HOST:-redis}", "redis"),
        ("a${X-b}:${Y:-1}", "ab:1"),
        ("${X}:1", "$X:1"),
        ("1:${X:?it is missing}", "1:$X"),
        ("$X and $$Y", "$X and $$Y"),
        ("${X", "$X"),
        ("${HOST}:${PORT:-1}", "db:1"),
        ("$HOST/x", "db/x"),
        ("${X:-${HOST}}", "db"),
        ("${HOST:+yes}", "$HOST"),
    ] {
        let known = |name: &str| (name == "HOST").then(|| "db".to_owned());
        assert_eq!(expand_variables(text, &known), value);
    }
    let mut docker = healthy_project();
    for key in ["REDIS_HOST", "PEER_ADDRESSES", "NODE_ID", "NODE_PORT"] {
        set(&mut docker, key, "$X");
    }
    let second = service(&mut docker, "node_2");
    second.networks = vec!["$X".to_owned()];
    second.ports[0].target = "$X".to_owned();
    let report = check_docker(&docker);
    assert!(report.is_healthy(), "{report:#?}");
}

#[test]
fn tcp_and_udp_may_publish_the_same_port() {
    let mut docker = healthy_project();
    let dns = |protocol: &str| Port {
        published: Some("53".to_owned()),
        target: "53".to_owned(),
        protocol: protocol.to_owned(),
    };
    service(&mut docker, "redis").ports = vec![dns("tcp"), dns("udp")];
    assert!(check_docker(&docker).is_healthy());
}

/// Each case removes or breaks one setting of a service, and expects a finding about it.
#[test]
fn the_settings_of_each_service_are_read_as_dsd_reads_them() {
    use Verdict::Failed;
    let without = |key: &'static str| {
        move |docker: &mut DockerObservation| {
            drop(service(docker, "node_2").environment.remove(key));
        }
    };
    assert_root_cause(without("NODE_ID"), Failed, CheckId::ComposeSettings, "NODE_ID is required");
    assert_root_cause(
        without("NODE_TYPE"),
        Failed,
        CheckId::ComposeSettings,
        "NODE_TYPE is required",
    );
    assert_root_cause(
        without("CLUSTER_SECRET_FILE"),
        Failed,
        CheckId::ComposeSettings,
        "without CLUSTER_SECRET",
    );
    assert_root_cause(
        without("PEER_ADDRESSES"),
        Failed,
        CheckId::ComposePeerLists,
        "node_2 does not have node_1",
    );
    for (key, value, id, says) in [
        ("NODE_TYPE", "locks", CheckId::ComposeSettings, "\"locks\" is not a node type"),
        ("STORE", "disk", CheckId::ComposeSettings, "is not a store"),
        ("LOG_LEVEL", "loud", CheckId::ComposeSettings, "is not a log level"),
        ("MAX_NODES", "1", CheckId::ComposeSettings, "no leader could be elected"),
    ] {
        assert_root_cause(|docker| set(docker, key, value), Failed, id, says);
    }
    let misspelt = |docker: &mut DockerObservation| {
        without("PEER_ADDRESSES")(docker);
        set(docker, "PEER_ADDRESES", "node_1:8001");
    };
    assert_root_cause(
        misspelt,
        Failed,
        CheckId::ComposeSettings,
        "write PEER_ADDRESSES instead of PEER_ADDRESES",
    );
    let file = |docker: &mut DockerObservation| {
        service(docker, "node_2").file_problems = vec!["two.env: there is no such file".to_owned()];
    };
    assert_root_cause(file, Failed, CheckId::ComposeSettings, "there is no such file");
}

#[test]
fn valid_compose_variants_are_healthy() {
    type Change = fn(&mut DockerObservation);
    let changes: [Change; 7] = [
        // Without any `networks:`, Compose creates a default network.
        |docker| {
            docker
                .compose
                .as_mut()
                .unwrap()
                .services
                .iter_mut()
                .for_each(|one| one.networks.clear());
        },
        |docker| {
            service(docker, "node_1").aliases = vec!["locks-a".to_owned()];
            set(docker, "PEER_ADDRESSES", "locks-a:8001");
        },
        |docker| {
            service(docker, "node_1").container_name = Some("first".to_owned());
            set(docker, "PEER_ADDRESSES", "first:8001");
        },
        // All nodes use the host's network.
        |docker| {
            for (name, peer) in [("node_1", "localhost:8002"), ("node_2", "127.0.0.1:8001")] {
                let one = service(docker, name);
                (one.networks, one.ports) = (Vec::new(), Vec::new());
                one.network_mode = Some("host".to_owned());
                one.environment.insert("PEER_ADDRESSES".to_owned(), peer.to_owned());
                one.environment.insert("REDIS_HOST".to_owned(), "localhost".to_owned());
            }
        },
        // The type is set in the command, or the settings are in a file inside the container.
        |docker| {
            let one = service(docker, "node_2");
            one.environment.remove("NODE_TYPE");
            one.command = Some("dsd --node-type lock".to_owned());
        },
        |docker| {
            let one = service(docker, "node_2");
            one.environment.remove("NODE_ID");
            one.command = Some("dsd --env-file /etc/dsync/node.env".to_owned());
        },
        |docker| set(docker, "DSCTL_ENDPOINTS", "127.0.0.1:8002"),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut docker = healthy_project();
        change(&mut docker);
        let report = check_docker(&docker);
        assert!(report.is_healthy(), "{number}: {report:#?}");
    }
}

#[test]
fn compose_1_with_a_recent_engine_is_a_warning() {
    let old =
        |docker: &mut DockerObservation| docker.compose_tool = Tool::There("1.29.2".to_owned());
    assert_root_cause(old, Verdict::Degraded, CheckId::ComposeInstalled, "ContainerConfig");
    let mut docker = healthy_project();
    old(&mut docker);
    docker.engine = Tool::There("20.10.24".to_owned());
    assert!(check_docker(&docker).is_healthy());
}

fn assert_dockerfile_fails(
    change: impl FnOnce(&mut DockerfileObservation),
    id: CheckId,
    says: &str,
) {
    let change =
        |docker: &mut DockerObservation| change(docker.dockerfiles.get_mut("node_1").unwrap());
    assert_root_cause(change, Verdict::Failed, id, says);
}

#[test]
fn dockerfile_mistakes_are_reported() {
    assert_dockerfile_fails(
        |file| file.text = None,
        CheckId::BuildContexts,
        "there is no docker/Dockerfile.node",
    );
    assert_dockerfile_fails(|file| file.context = false, CheckId::BuildContexts, "build context");
    for (text, says) in [
        ("RUN x\nFROM a\n", "docker/Dockerfile.node:1: RUN comes before FROM"),
        ("FROM a\nRUNN x\n", "docker/Dockerfile.node:2: RUNN is not an instruction write RUN"),
        ("FROM a\nCOPY --from=bild /x /y\n", "there is no stage bild"),
        ("FROM a\nRUN x \\\n", "ends in the middle of an instruction"),
        ("# nothing\n", "there is no FROM"),
        ("FROM a\nRUN x &&\n  y\n", "Y is not an instruction"),
    ] {
        assert_dockerfile_fails(
            |file| file.text = Some(text.to_owned()),
            CheckId::Dockerfiles,
            says,
        );
    }
    for text in [
        "FROM a\nRUN <<EOF\nset -e\nmake\nEOF\nCMD [\"x\"]\n",
        "FROM a\nCOPY <<-\"END\" /x\n\tany text\n\tEND\n",
        "ARG X\nFROM a\nCOPY --from=${X} /x /y\n",
    ] {
        let mut docker = healthy_project();
        docker.dockerfiles.get_mut("node_1").unwrap().text = Some(text.to_owned());
        let report = check_docker(&docker);
        assert!(report.is_healthy(), "{report:#?}");
        assert!(parse_copy_sources(text).is_empty(), "{text}");
    }
    let source = |file: &mut DockerfileObservation, docker: (bool, bool)| {
        file.sources.insert("src".to_owned(), docker);
    };
    let missing = "docker/Dockerfile.node:2: there is no src";
    assert_dockerfile_fails(|file| source(file, (false, false)), CheckId::CopiedFiles, missing);
    let ignored = ".dockerignore excludes src";
    assert_dockerfile_fails(|file| source(file, (true, true)), CheckId::CopiedFiles, ignored);
    assert_dockerfile_fails(|file| file.locked = None, CheckId::BuildDependencies, "Cargo.lock");
}

#[test]
fn missing_system_library_of_a_crate_is_a_warning() {
    let lock = |text: &'static str| {
        move |docker: &mut DockerObservation| {
            docker.dockerfiles.get_mut("node_1").unwrap().locked =
                Some(parse_locked_packages(text));
        }
    };
    let linked = lock("name = \"openssl-sys\"\n");
    assert_root_cause(
        linked,
        Verdict::Degraded,
        CheckId::BuildDependencies,
        "apt-get install -y libssl-dev pkg-config",
    );
    let mut docker = healthy_project();
    lock("name = \"openssl-src\"\nname = \"openssl-sys\"\n")(&mut docker);
    assert!(check_docker(&docker).is_healthy());
    linked(&mut docker);
    let file = docker.dockerfiles.get_mut("node_1").unwrap();
    file.text = Some(TEXT.replace("RUN cargo", "RUN apt-get install libssl-dev && cargo"));
    assert!(check_docker(&docker).is_healthy());
}

#[test]
fn low_resources_and_failed_containers_are_reported() {
    use Verdict::{Degraded, Failed};
    let small = "docker compose -f docker/docker-compose.yml build --build-arg CARGO_BUILD_JOBS=1";
    assert_root_cause(
        |docker| docker.machine = Some((2, 2 << 30)),
        Degraded,
        CheckId::BuildMemory,
        small,
    );
    let full = |docker: &mut DockerObservation| docker.disk_free = Some(1 << 30);
    assert_root_cause(full, Degraded, CheckId::ImageSpace, "would destroy docker_redis_data");
    let many = |docker: &mut DockerObservation| docker.inodes_free = Some(7);
    assert_root_cause(many, Degraded, CheckId::ImageSpace, "only 7 more files");
    let mount = |docker: &mut DockerObservation| {
        docker.buildx = Tool::Missing;
        let file = docker.dockerfiles.get_mut("node_1").unwrap();
        file.text = Some("FROM a\nRUN --mount=type=cache,target=/x y\n".to_owned());
    };
    assert_root_cause(
        mount,
        Failed,
        CheckId::DockerBuilder,
        "docker/Dockerfile.node:2: RUN --mount",
    );
    let container = |state: &str, exit_code: i64| ContainerObservation {
        project: "docker".to_owned(),
        service: "node_1".to_owned(),
        name: "docker_node_1_1".to_owned(),
        state: state.to_owned(),
        exit_code,
        networks: vec!["docker_dist_sys_net".to_owned()],
        ..ContainerObservation::default()
    };
    let memory = ContainerObservation { out_of_memory: true, ..container("exited", 137) };
    assert_root_cause(
        |docker| docker.containers = vec![memory],
        Failed,
        CheckId::ContainersRun,
        "ran out of memory",
    );
    let ended = container("exited", 78);
    assert_root_cause(
        |docker| docker.containers = vec![ended],
        Failed,
        CheckId::ContainersRun,
        "exit code 78",
    );
    // An exited container is only healthy if other services wait for its completion.
    let mut docker = healthy_project();
    docker.containers = vec![container("exited", 0), container("running", 0)];
    let running =
        |name: &str| ContainerObservation { service: name.to_owned(), ..container("running", 0) };
    docker.containers.extend(["node_2", "redis"].map(running));
    assert!(!check_docker(&docker).is_healthy());
    let done = ("node_1".to_owned(), "service_completed_successfully".to_owned());
    service(&mut docker, "node_2").depends_on.push(done);
    assert!(check_docker(&docker).is_healthy());
    let again = ContainerObservation { restarts: 9, ..container("running", 1) };
    let all = vec![again, running("node_2"), running("redis")];
    assert_root_cause(
        |docker| docker.containers = all,
        Degraded,
        CheckId::ContainersRun,
        "restarted 9 times",
    );
    let apart = ContainerObservation { networks: Vec::new(), ..container("running", 0) };
    let join = "docker network connect --alias node_1 docker_dist_sys_net docker_node_1_1";
    assert_root_cause(
        |docker| docker.containers = vec![apart],
        Failed,
        CheckId::ComposeNetwork,
        join,
    );
}

#[test]
fn a_failed_init_explains_the_containers_that_wait_for_it() {
    let container = |service: &str, state: &str, exit_code| ContainerObservation {
        project: "docker".to_owned(),
        service: service.to_owned(),
        name: format!("docker-{service}-1"),
        state: state.to_owned(),
        exit_code,
        published: vec!["8001".to_owned(); usize::from(service == "node_1")],
        ..ContainerObservation::default()
    };
    let node = container("node_1", "created", 0);
    let init = container("init", "exited", 64);
    let fix = "docker logs --tail 20 docker-init-1";
    // Compose 2 creates the node containers after a failed init, and Compose 1 does not.
    for containers in [vec![node, init.clone()], vec![init]] {
        let report = check_docker(&DockerObservation {
            containers: containers.clone(),
            ..healthy_project()
        });
        let root = report.root_cause.unwrap();
        assert_eq!(root.summary, "init has failed, so Compose starts no other service");
        assert!(root.fix.starts_with(fix), "{root:?}");

        let mut docker = healthy_cluster();
        (docker.nodes, docker.write, docker.containers) = (Vec::new(), None, containers);
        let address = "127.0.0.1:8001".to_owned();
        let dial = failed_dial(DialClass::Refused);
        docker.reach = vec![DialResult { address, dial, ..dial_result(1, AddressSource::Default) }];
        let root = assert_root_cause_is(&docker, Verdict::Failed, CheckId::AnyNodeAnswers, None)
            .root_cause
            .unwrap();
        assert!(root.fix.starts_with(fix), "{root:?}");
    }
}

#[test]
fn host_check_reports_occupied_ports_and_low_resources() {
    let ports = vec![
        ("127.0.0.1:8001".to_owned(), Some("a".to_owned()), Occupied::Node("a".to_owned())),
        ("127.0.0.1:8002".to_owned(), Some("b".to_owned()), Occupied::Free),
    ];
    let good = HostObservation {
        ports,
        open_files: Some(1 << 20),
        disk_free: Some(1 << 40),
        inodes_free: Some(1 << 20),
        memory_free: Some(1 << 34),
    };
    assert!(check_host(&good).is_healthy());
    let mut taken = good.clone();
    taken.ports[1].2 = Occupied::Other("an HTTP server".to_owned());
    let root = check_host(&taken).root_cause.unwrap();
    assert_eq!((root.id, root.node.as_deref()), (CheckId::HostPorts, Some("b")));
    taken.ports[1].2 = Occupied::Closed("the dsd there refused the connection".to_owned());
    let report = check_host(&taken);
    assert!(report.is_healthy(), "{report:#?}");
    assert_eq!(report.checks[0].status, Status::Skip, "{report:#?}");
    let poor =
        HostObservation { open_files: Some(100), disk_free: Some(1), memory_free: Some(1), ..good };
    let ids: Vec<CheckId> =
        check_host(&poor).checks.iter().filter(|c| c.is_finding()).map(|c| c.id).collect();
    assert_eq!(ids, [CheckId::OpenFiles, CheckId::HostDiskSpace, CheckId::HostMemory]);
    let many = HostObservation { disk_free: Some(1 << 40), inodes_free: Some(7), ..taken };
    let says = |check: &Check| {
        check.id == CheckId::HostDiskSpace && check.summary.contains("7 more files")
    };
    assert!(check_host(&many).checks.iter().any(says));
}
