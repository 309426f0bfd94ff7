//! Real processes on this machine: nodes, `dsctl`, and what becomes of them.
//!
//! The folders sort the files, and are no part of the names of tests.

mod admission;
mod http;

#[path = "cli/cache_cli.rs"]
mod cache_cli;
#[path = "cli/cli.rs"]
mod cli;
#[path = "cli/connect.rs"]
mod connect;
#[path = "cli/dsctl.rs"]
mod dsctl;
#[path = "cli/endpoints.rs"]
mod endpoints;
#[path = "cli/groups.rs"]
mod groups;
#[path = "cli/input.rs"]
mod input;
#[path = "cli/shell_doubts.rs"]
mod shell_doubts;
#[path = "cli/shell_ends.rs"]
mod shell_ends;
#[path = "cli/shell_guardian.rs"]
mod shell_guardian;
#[path = "cli/shell_inner.rs"]
mod shell_inner;
#[path = "cli/shell_matrix.rs"]
mod shell_matrix;
#[path = "cli/shell_notes.rs"]
mod shell_notes;
#[path = "cli/shell_owners.rs"]
mod shell_owners;
#[path = "cli/shell_terminal.rs"]
mod shell_terminal;
#[path = "cli/shells.rs"]
mod shells;
#[path = "cli/streams.rs"]
mod streams;
#[path = "cli/top.rs"]
mod top;
#[path = "cli/user_text.rs"]
mod user_text;
#[path = "cli/version.rs"]
mod version;

#[path = "docs/documents.rs"]
mod documents;
#[path = "docs/guides.rs"]
mod guides;
#[path = "docs/kubernetes.rs"]
mod kubernetes;
#[path = "docs/manual.rs"]
mod manual;
#[path = "docs/manual_start.rs"]
mod manual_start;
#[path = "docs/readme.rs"]
mod readme;
#[path = "docs/reference.rs"]
mod reference;
#[path = "docs/shell_recipes.rs"]
mod shell_recipes;
#[path = "docs/transcript.rs"]
mod transcript;

#[path = "lock/chaos.rs"]
mod chaos;
#[path = "lock/following.rs"]
mod following;
#[path = "lock/idle_time.rs"]
mod idle_time;
#[path = "lock/levels.rs"]
mod levels;
#[path = "lock/library.rs"]
mod library;
#[path = "lock/notes.rs"]
mod notes;
#[path = "lock/run.rs"]
mod run;

#[path = "node/addresses.rs"]
mod addresses;
#[path = "node/admin_latency.rs"]
mod admin_latency;
#[path = "node/alerts.rs"]
mod alerts;
#[path = "node/all_roles.rs"]
mod all_roles;
#[path = "node/busy.rs"]
mod busy;
#[path = "node/dev.rs"]
mod dev;
#[path = "node/files.rs"]
mod files;
#[path = "node/forward.rs"]
mod forward;
#[path = "node/limits.rs"]
mod limits;
#[path = "node/links.rs"]
mod links;
#[path = "node/logs.rs"]
mod logs;
#[path = "node/networks.rs"]
mod networks;
#[path = "node/node.rs"]
mod node;
#[path = "node/observability.rs"]
mod observability;
#[path = "node/overload.rs"]
mod overload;
#[path = "node/peers.rs"]
mod peers;
#[path = "node/slow.rs"]
mod slow;

#[path = "queue/queue_cli.rs"]
mod queue_cli;
#[path = "queue/queue_export.rs"]
mod queue_export;
#[path = "queue/queue_lines.rs"]
mod queue_lines;
#[path = "queue/queue_work.rs"]
mod queue_work;
#[path = "queue/queue_workers.rs"]
mod queue_workers;
#[path = "queue/redis_backups.rs"]
mod redis_backups;

#[path = "raft/backups.rs"]
mod backups;
#[path = "raft/belonging.rs"]
mod belonging;
#[path = "raft/disks.rs"]
mod disks;
#[path = "queue/full.rs"]
mod full_queues;
#[path = "raft/growing.rs"]
mod growing;
#[path = "raft/members.rs"]
mod members;
#[path = "raft/memory.rs"]
mod memory;
#[path = "raft/new_clusters.rs"]
mod new_clusters;
#[path = "raft/released.rs"]
mod released;
#[path = "raft/replicas.rs"]
mod replicas;
#[path = "raft/restart.rs"]
mod restart;
#[path = "raft/restore.rs"]
mod restore;
#[path = "raft/slow_disks.rs"]
mod slow_disks;
#[path = "node/three_machines.rs"]
mod three_machines;
#[path = "raft/upgrade.rs"]
mod upgrade;

#[path = "security/abuse.rs"]
mod abuse;
#[path = "security/attacks.rs"]
mod attacks;
#[path = "security/authority.rs"]
mod authority;
#[path = "security/closed.rs"]
mod closed;
#[path = "security/cluster_tokens.rs"]
mod cluster_tokens;
#[path = "security/flood.rs"]
mod flood;
#[path = "security/secrets.rs"]
mod secrets;
#[path = "security/tap.rs"]
mod tap;
#[path = "security/well_behaved.rs"]
mod well_behaved;
