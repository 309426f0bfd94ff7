//! Parses a compose file, and normalises the different ways to write it.

use std::collections::BTreeMap;

use dsync_doctor::{Build, Compose, Port, Service, expand_variables};
use serde_norway::{Mapping, Value};

/// The maximum nesting depth of YAML merge keys (`<<`) that is resolved.
const MERGES: usize = 4;

/// Returns the value of a variable, if it has one.
pub(super) type VariableLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Parses a compose file, and substitutes variables with their values from `known`.
///
/// # Errors
/// Returns the reason why the text is not a valid compose file, with the line for a syntax error.
pub(super) fn parse(text: &str, known: VariableLookup<'_>) -> Result<Compose, String> {
    let mut whole: Value = serde_norway::from_str(text).map_err(|error| error.to_string())?;
    // A merged mapping may contain another merge.
    for _ in 0..MERGES {
        whole.apply_merge().map_err(|error| error.to_string())?;
    }
    expand_variables_in_yaml(&mut whole, known);
    let Some(top) = whole.as_mapping() else {
        return Err("it is not a mapping with services: at the top level".to_owned());
    };
    let names = |key: &str| {
        let below = top.get(key).and_then(Value::as_mapping);
        below.into_iter().flat_map(Mapping::keys).filter_map(scalar_to_string).collect()
    };
    let services = match top.get("services") {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Mapping(all)) => all
            .iter()
            .filter_map(|(name, body)| Some(parse_service(scalar_to_string(name)?, body)))
            .collect::<Result<_, _>>()?,
        Some(_) => return Err("services: is not a mapping".to_owned()),
    };
    Ok(Compose { services, networks: names("networks"), volumes: names("volumes") })
}

/// Replaces variables by their values. Keys cannot contain variables.
fn expand_variables_in_yaml(value: &mut Value, known: VariableLookup<'_>) {
    match value {
        Value::String(text) if text.contains('$') => *text = expand_variables(text, known),
        Value::Sequence(all) => all.iter_mut().for_each(|one| expand_variables_in_yaml(one, known)),
        Value::Mapping(all) => {
            all.values_mut().for_each(|one| expand_variables_in_yaml(one, known));
        }
        Value::Tagged(one) => expand_variables_in_yaml(&mut one.value, known),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Converts a YAML scalar to a string.
fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(truth) => Some(truth.to_string()),
        _ => None,
    }
}

/// Returns the items of a list, the keys of a mapping, or a single scalar, as strings.
fn string_list(value: Option<&Value>) -> Vec<String> {
    match value {
        Some(Value::Sequence(all)) => all.iter().filter_map(scalar_to_string).collect(),
        Some(Value::Mapping(all)) => all.keys().filter_map(scalar_to_string).collect(),
        Some(other) => scalar_to_string(other).into_iter().collect(),
        None => Vec::new(),
    }
}

fn parse_service(name: String, body: &Value) -> Result<Service, String> {
    let Some(body) = body.as_mapping() else {
        return Err(format!("service {name} is not a mapping"));
    };
    let deploy = body.get("deploy").and_then(|deploy| deploy.get("replicas"));
    let replicas = body.get("scale").or(deploy).and_then(Value::as_u64).unwrap_or(0);
    Ok(Service {
        build: parse_build(body.get("build")),
        image: body.get("image").and_then(scalar_to_string),
        environment: parse_environment(body.get("environment")),
        env_files: env_files(body.get("env_file")),
        optional_files: optional_env_files(body.get("env_file")),
        file_problems: Vec::new(),
        command: body.get("command").map(|command| string_list(Some(command)).join(" ")),
        extends: body.contains_key("extends"),
        networks: string_list(body.get("networks")),
        network_mode: body.get("network_mode").and_then(scalar_to_string),
        aliases: parse_network_aliases(body.get("networks")),
        volumes: parse_named_volumes(body.get("volumes")),
        ports: parse_ports(body.get("ports")),
        depends_on: parse_depends_on(body.get("depends_on")),
        health: parse_healthcheck_command(body.get("healthcheck")),
        container_name: body.get("container_name").and_then(scalar_to_string),
        replicas,
        profiles: string_list(body.get("profiles")),
        name,
    })
}

fn parse_build(value: Option<&Value>) -> Option<Build> {
    let dockerfile = || "Dockerfile".to_owned();
    match value? {
        Value::Mapping(fields) => Some(Build {
            context: fields
                .get("context")
                .and_then(scalar_to_string)
                .unwrap_or_else(|| ".".to_owned()),
            dockerfile: fields
                .get("dockerfile")
                .and_then(scalar_to_string)
                .unwrap_or_else(dockerfile),
        }),
        other => scalar_to_string(other).map(|context| Build { context, dockerfile: dockerfile() }),
    }
}

fn parse_environment(value: Option<&Value>) -> BTreeMap<String, String> {
    match value {
        Some(Value::Mapping(all)) => all
            .iter()
            .filter_map(|(key, value)| {
                let key = scalar_to_string(key)?;
                let value =
                    scalar_to_string(value).unwrap_or_else(|| shell_variable_reference(&key));
                Some((key, value))
            })
            .collect(),
        Some(Value::Sequence(all)) => all
            .iter()
            .filter_map(scalar_to_string)
            .map(|line| match line.split_once('=') {
                Some((key, value)) => (key.to_owned(), value.to_owned()),
                None => (line.clone(), shell_variable_reference(&line)),
            })
            .collect(),
        _ => BTreeMap::new(),
    }
}

/// Returns a reference to the shell variable `key`, because Compose takes a variable without a
/// value from the shell that runs it.
fn shell_variable_reference(key: &str) -> String {
    format!("${key}")
}

/// Returns the aliases of a service on all its networks.
fn parse_network_aliases(networks: Option<&Value>) -> Vec<String> {
    let Some(Value::Mapping(all)) = networks else { return Vec::new() };
    all.values().flat_map(|network| string_list(network.get("aliases"))).collect()
}

/// Returns the `env_file` paths that are marked `required: false`.
fn optional_env_files(value: Option<&Value>) -> Vec<String> {
    let Some(Value::Sequence(all)) = value else { return Vec::new() };
    let is_optional = |one: &&Value| one.get("required").and_then(Value::as_bool) == Some(false);
    all.iter()
        .filter(is_optional)
        .filter_map(|one| one.get("path").and_then(scalar_to_string))
        .collect()
}

/// Returns the `env_file` paths. The value may be a single path, or a list of paths and mappings.
fn env_files(value: Option<&Value>) -> Vec<String> {
    match value {
        Some(Value::Sequence(all)) => {
            all.iter().filter_map(|one| scalar_to_string(one.get("path").unwrap_or(one))).collect()
        }
        other => string_list(other),
    }
}

/// Returns the named volumes of a service. Bind mounts are skipped, because they need no
/// definition.
fn parse_named_volumes(value: Option<&Value>) -> Vec<String> {
    let Some(Value::Sequence(all)) = value else { return Vec::new() };
    let named = all.iter().filter_map(|one| match one {
        Value::Mapping(fields) => {
            let kind = fields.get("type").and_then(scalar_to_string);
            fields
                .get("source")
                .and_then(scalar_to_string)
                .filter(|_| kind.is_none_or(|kind| kind == "volume"))
        }
        other => scalar_to_string(other)?.split_once(':').map(|(source, _)| source.to_owned()),
    });
    named.filter(|source| !source.starts_with(['.', '/', '~', '$'])).collect()
}

fn parse_ports(value: Option<&Value>) -> Vec<Port> {
    let Some(Value::Sequence(all)) = value else { return Vec::new() };
    let one = |value: &Value| match value {
        Value::Mapping(fields) => Some(Port {
            published: fields.get("published").and_then(scalar_to_string).map(|published| {
                match fields.get("host_ip").and_then(scalar_to_string) {
                    Some(ip) if ip.contains(':') => format!("[{ip}]:{published}"),
                    Some(ip) => format!("{ip}:{published}"),
                    None => published,
                }
            }),
            target: fields.get("target").and_then(scalar_to_string)?,
            protocol: fields
                .get("protocol")
                .and_then(scalar_to_string)
                .unwrap_or_else(|| "tcp".to_owned()),
        }),
        other => {
            let text = scalar_to_string(other)?;
            let (ports, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
            let (published, target) = match ports.rsplit_once(':') {
                Some((published, target)) => (Some(published.to_owned()), target),
                None => (None, ports),
            };
            Some(Port { published, target: target.to_owned(), protocol: protocol.to_owned() })
        }
    };
    all.iter().filter_map(one).collect()
}

fn parse_depends_on(value: Option<&Value>) -> Vec<(String, String)> {
    match value {
        Some(Value::Mapping(all)) => all
            .iter()
            .filter_map(|(name, body)| {
                Some((
                    scalar_to_string(name)?,
                    body.get("condition").and_then(scalar_to_string).unwrap_or_default(),
                ))
            })
            .collect(),
        other => string_list(other).into_iter().map(|name| (name, String::new())).collect(),
    }
}

fn parse_healthcheck_command(value: Option<&Value>) -> Option<String> {
    let body = value?;
    if body.get("disable").and_then(Value::as_bool) == Some(true) {
        return None;
    }
    Some(string_list(body.get("test")).join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_compose_syntax_are_both_parsed() {
        let text = "x-a: &a\n  networks: [n]\nservices:\n  one:\n    <<: *a\n    build: .\n    env_file: a.env\n    environment: [A=1, B]\n    \
                    ports: ['8001:8001', '127.0.0.1:${P:-5}:6/udp', 7]\n    volumes: ['v:/x', './y:/y']\n    depends_on: [two]\n  \
                    two:\n    env_file: [b.env, {path: c.env, required: false}]\n    networks:\n      n: {aliases: [z]}\n    build: {context: .., dockerfile: d/F}\n    environment: {A: 1, B: yes}\n    \
                    ports: [{target: 1, published: 2}, {target: 3, published: '4', host_ip: '::1'}]\n    profiles: [p]\n    healthcheck: {test: [CMD, x]}\n    depends_on:\n      one: {condition: service_healthy}\n    \
                    scale: 3\nnetworks:\n  n:\nvolumes:\n  v:\n";
        let all = parse(text, &|_| None).unwrap();
        let [one, two] = &all.services[..] else { panic!("{all:?}") };
        assert_eq!(
            (one.networks.clone(), two.networks.clone()),
            (vec!["n".to_owned()], vec!["n".to_owned()])
        );
        assert_eq!(
            one.build,
            Some(Build { context: ".".to_owned(), dockerfile: "Dockerfile".to_owned() })
        );
        assert_eq!(two.build.as_ref().unwrap().dockerfile, "d/F");
        assert_eq!(one.environment.get("A"), two.environment.get("A"));
        assert_eq!(one.volumes, ["v"]);
        let published: Vec<_> = one.ports.iter().map(|port| port.published.as_deref()).collect();
        assert_eq!(published, [Some("8001"), Some("127.0.0.1:5"), None]);
        assert_eq!(one.ports[1].target, "6");
        let published: Vec<_> = two.ports.iter().map(|port| port.published.as_deref()).collect();
        assert_eq!(published, [Some("2"), Some("[::1]:4")]);
        assert_eq!((one.profiles.len(), &two.profiles[..]), (0, &["p".to_owned()][..]));
        let protocols: Vec<&str> = one.ports.iter().map(|port| port.protocol.as_str()).collect();
        assert_eq!(protocols, ["tcp", "udp", "tcp"]);
        assert_eq!(one.env_files, ["a.env"]);
        assert_eq!(two.env_files, ["b.env", "c.env"]);
        assert_eq!(
            (&two.optional_files[..], &two.aliases[..]),
            (&["c.env".to_owned()][..], &["z".to_owned()][..])
        );
        assert_eq!(one.environment["B"], "$B", "the shell's");
        assert_eq!(two.depends_on, [("one".to_owned(), "service_healthy".to_owned())]);
        assert_eq!((two.health.as_deref(), two.replicas), (Some("CMD x"), 3));
        assert!(all.networks.contains("n") && all.volumes.contains("v"));
    }

    #[test]
    fn invalid_compose_files_are_rejected_with_a_reason() {
        let of = |text: &str| parse(text, &|_| None);
        let why = of("services:\n  a: [\n").unwrap_err();
        assert!(why.contains("line"), "{why}");
        assert!(of("- a\n").is_err() && of("services: [a]\n").is_err());
        assert!(of("services:\n  a: 1\n").unwrap_err().contains("service a"));
        assert!(of("").is_err());
    }
}
