//! Records the clusters that `cluster init` has founded, or `cluster upgrade` has finished. Nodes that have lost track of their data
//! look like new ones, and a second cluster would grant the locks that the first one holds.

use std::path::PathBuf;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::config::installed::SECRET_FILE;
use dsync_core::node::{ClusterId, Role};

use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::Result;
use crate::settings::access::Access;
use crate::settings::context::Contexts;
use crate::settings::files::{FileMode, read, replace};
use crate::settings::{Installed, Settings, read_env_var};

const KEY: &str = "CLUSTER_SECRET_FILE";
const ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Where the founding of a cluster is recorded.
#[derive(Debug)]
pub(super) struct Records {
    /// The file of the contexts, and the name of the one whose addresses or credentials are in use.
    context: Option<(PathBuf, String)>,
    /// The file of the secret that is in use.
    secret: Option<PathBuf>,
}

impl Records {
    pub(super) fn find(settings: &Settings) -> Self {
        let is_in_use = |access: Option<&Access>| {
            let both = access.zip(settings.access.as_ref());
            both.is_some_and(|(it, used)| {
                it.authorities.iter().any(|one| used.authorities.contains(one))
            })
        };
        let context = settings.context_file.clone().and_then(|file| {
            let by_access = || {
                let mut all = Contexts::read(&file).ok()?.contexts.into_iter();
                all.find(|(_, it)| is_in_use(it.access.as_ref())).map(|(name, _)| name)
            };
            let name = settings.context.clone().map(|(name, _)| name).or_else(by_access)?;
            Some((file, name))
        });
        let installed = Installed::find().and_then(|it| it.setting(KEY));
        let files = [read_env_var(KEY), installed, Some(SECRET_FILE.to_owned())];
        let secret = files.into_iter().flatten().find(|file| {
            let access = Access::from_node_variables(&|key| (key == KEY).then(|| file.clone()));
            is_in_use(access.unwrap_or_default().as_ref())
        });
        Self { context, secret: secret.map(PathBuf::from) }
    }

    /// Returns the recorded cluster of a role, and where it is recorded.
    pub(super) fn cluster_of(&self, role: Role) -> Option<(String, String)> {
        let beside_secret = self.secret.as_ref().and_then(|secret| {
            let file = secret.with_added_extension(format!("{role}-cluster"));
            Some((read(&file).ok()??.trim().to_owned(), file.display().to_string()))
        });
        beside_secret.or_else(|| {
            let (file, name) = self.context.as_ref().filter(|_| role == Role::Lock)?;
            let cluster = Contexts::read(file).ok()?.contexts.remove(name)?.locks?;
            Some((cluster, format!("context {name}")))
        })
    }

    /// Records the cluster of the node that answers.
    pub(super) async fn save_cluster_of_node(&self, ctx: &Ctx) {
        // That node may be the one founder that has not heard of its cluster yet.
        for _ in 0..ATTEMPTS {
            if let Ok(NodeInfo { role, cluster: Some(cluster), .. }) = node_info(ctx).await {
                return self.save(role, cluster);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Records a cluster wherever that is possible: a secret is often on a read-only volume.
    fn save(&self, role: Role, cluster: ClusterId) {
        if let Some(secret) = &self.secret {
            let file = secret.with_added_extension(format!("{role}-cluster"));
            drop(replace(&file, &format!("{cluster}\n"), FileMode::OwnerOf(secret)));
        }
        if let Some((file, name)) = self.context.as_ref().filter(|_| role == Role::Lock) {
            drop(Contexts::update_file(file, |all| {
                all.contexts
                    .entry(name.clone())
                    .and_modify(|it| it.locks = Some(cluster.to_string()));
                Ok(())
            }));
        }
    }
}

pub(super) async fn node_info(ctx: &Ctx) -> Result<NodeInfo> {
    let answer = ctx.admin(AdminRequest::NodeInfo, None).await?;
    let AdminReply::Node(info) = answer.result? else {
        return Err(unexpected_reply_failure(&answer.served_by));
    };
    Ok(*info)
}
