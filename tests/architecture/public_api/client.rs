//! Uses the items at the crate root.

use std::time::Duration;

use dsync::net::Net;
use dsync::{Client, ClientConfig, ClusterId, Code, Effect, Fault, Name, Role};

use super::any;

fn client(config: ClientConfig, net: Net) -> Client {
    let client = Client::new(config, net).fail_fast().expect_cluster(Role::Lock, ClusterId(7));
    let client = client.timeout(Duration::from_secs(3));
    let (_, _): (&ClientConfig, &Net) = (client.config(), client.net());
    client
}

fn client_from_env_or_address() -> Result<Client, Fault> {
    Client::from_env().or_else(|_| Client::connect("127.0.0.1:8001"))
}

async fn call_agree(client: &Client) -> Result<(), Fault> {
    client.agree().await
}

fn parse_names(text: &str) -> Result<(Name, Option<Role>), Fault> {
    let name = Name::parse("lock", text)?;
    let role = Role::parse(name.as_str()).filter(|role| !role.as_str().is_empty());
    Ok((name, role))
}

fn faults() -> [Fault; 3] {
    let new = Fault::new(Code::NotFound, "no such thing").hint("look elsewhere");
    [new, Fault::unavailable("nobody is there"), Fault::unknown("it may have been done")]
}

fn client_config() -> ClientConfig {
    ClientConfig {
        endpoints: any::<Vec<String>>(),
        connect_timeout: any::<Duration>(),
        name: any::<String>(),
    }
}

fn fault() -> Fault {
    Fault {
        code: any::<Code>(),
        message: any::<String>(),
        hint: any::<Option<String>>(),
        effect: any::<Effect>(),
        retryable: any::<bool>(),
    }
}
