//! `dsctl token …`.

use std::path::{Path, PathBuf};

use dsync::secure::Token;
use dsync_core::Code;
use dsync_core::access::{ClusterTokens, Entry, Right, TokenList, check_name, scoped_tokens_file};
use dsync_core::text::{dsctl_command, shell_word};

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;
use crate::settings::access::read_node_secrets;
use crate::settings::files::{FileMode, lock_file, read, replace, resolve_symlinks};
use crate::settings::installed::Installed;
use crate::settings::read_env_var;

use super::args::Token as Verb;
use super::view;

pub(crate) mod cluster;
mod revoked;

/// Shows, creates, lists or revokes tokens in the cluster or in a file. After a revocation, checks
/// whether the nodes still accept the token.
pub(crate) async fn run(verb: Verb, ctx: &Ctx) -> Result<Exit> {
    match verb {
        Verb::Show { role } => {
            let secrets = match (read_node_secrets(&read_env_var)?, Installed::find()) {
                (named, Some(installed)) if named.is_empty() => {
                    read_node_secrets(&|key| installed.setting(key))?
                }
                (named, _) => named,
            };
            let secret = secrets.first().ok_or_else(|| {
                Failure::new(Code::NotFound, "no cluster secret was found to make a token from")
                    .hint("run this on a node, or with CLUSTER_SECRET_FILE set")
                    .with_exit_code(Exit::Config)
            })?;
            let right = Right::from(role);
            ctx.out.show(&view::token(right.as_str(), right, &secret.token(right), None))?;
        }
        Verb::Create { name, role, expires, prefixes, file } => {
            let right = Right::from(role);
            let token = Token::new(right, rand::random());
            let ends_s = expires.map(|after| (human::since_1970() + after).as_secs());
            let entry = Entry { right, name: name.clone(), hash: token.hash(), ends_s, prefixes };
            let note = match file {
                Some(file) => {
                    let settings = cluster::client_setup_hint(&entry, &[], ctx);
                    format!("{}; {settings}", add_to_file(entry, file)?)
                }
                None => cluster::create(entry, ctx).await?,
            };
            ctx.out.show(&view::token(&name, right, &token, ends_s))?;
            ctx.out.note(&note);
        }
        Verb::List { file } => {
            if let Some(file) = file.as_ref().filter(|file| !file.exists()) {
                ctx.out.note(&format!("there is no file {}", file.display()));
            }
            let (list, stored) = match file {
                Some(file) => (read_token_list(&file)?, ClusterTokens::default()),
                None => cluster::list(ctx).await?,
            };
            ctx.out.show(&view::token_list_view(&list, &stored, human::since_1970().as_secs()))?;
        }
        Verb::Revoke { name, file: Some(file) } => {
            cluster::revoke_file_token(&revoke_in_file(&name, &file)?, ctx).await?;
        }
        Verb::Revoke { name, file: None } => cluster::revoke(&name, ctx).await?,
    }
    Ok(Exit::Done)
}

/// Adds a token to a tokens file, and returns a note to show to the user.
fn add_to_file(entry: Entry, file: PathBuf) -> Result<String> {
    let _held = lock_file(&resolve_symlinks(&file))?;
    let mut list = read_token_list(&file)?;
    check_new_token_name(&entry.name, &list, &file)?;
    list.entries.push(entry);
    write_token_list(&file, &list)?;
    Ok(format!(
        "nodes accept the token if their TOKENS_FILE is {} or a copy of that file",
        std::path::absolute(&file).unwrap_or(file).display()
    ))
}

/// Checks that a token name is valid and unused. Doing this before the token is added avoids a
/// confusing error about a line of the file.
fn check_new_token_name(name: &str, list: &TokenList, file: &Path) -> Result<()> {
    check_name(name).map_err(Failure::usage)?;
    if list.entries.iter().all(|entry| entry.name != name) {
        return Ok(());
    }
    let file = file.display();
    Err(Failure::usage(format!("{file} already has a token {name}")).hint(format!(
        "choose another name, or remove that token first: {}",
        revoke_command(name, &format!("--file {}", shell_word(&file.to_string())))
    )))
}

fn revoke_command(name: &str, flags: &str) -> String {
    dsctl_command("token revoke", &[name], flags)
}

fn revoke_in_file(name: &str, file: &Path) -> Result<Entry> {
    let _held = lock_file(&resolve_symlinks(file))?;
    let mut list = read_token_list(file)?;
    let Some(token) = list.revoke(name) else {
        let text = format!("{} has no token {name:?}", file.display());
        return Err(Failure::new(Code::NotFound, text).hint(
            "`dsctl token list --file FILE` lists the tokens in a file; omit --file to use the \
             tokens of the cluster",
        ));
    };
    write_token_list(file, &list)?;
    Ok(token)
}

fn read_token_list(file: &Path) -> Result<TokenList> {
    let mut list = TokenList::default();
    for file in [file, &scoped_tokens_file(&resolve_symlinks(file))] {
        let text = read(file)?.unwrap_or_default();
        let failed =
            |why| Failure::usage(format!("{}: {why}", file.display())).with_exit_code(Exit::Config);
        list.add(&text).map_err(failed)?;
    }
    Ok(list)
}

/// Writes a tokens file. The text is parsed first, so that an invalid list fails here instead of on
/// the nodes.
fn write_token_list(file: &Path, list: &TokenList) -> Result<()> {
    TokenList::parse(&list.serialize_text()).map_err(Failure::usage)?;
    // Replace the target of a symbolic link, not the link, because nodes may read the file by
    // another path. The target is known to be a token list, or empty.
    let file = resolve_symlinks(file);
    let (all, limited) = list.split_by_prefix_scope();
    // Hashes of random tokens reveal nothing, and the nodes may run as another user.
    replace(&file, &all.serialize_text(), FileMode::Everyone)?;
    let beside = scoped_tokens_file(&file);
    if limited.entries.is_empty() && !beside.exists() {
        return Ok(());
    }
    replace(&beside, &limited.serialize_text(), FileMode::Everyone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_malformed_token_names_get_specific_errors() {
        let hash = "0".repeat(64);
        let list = TokenList::parse(&format!("writer ci {hash} never")).unwrap();
        let refused = |name| check_new_token_name(name, &list, Path::new("tokens")).unwrap_err();
        assert!(check_new_token_name("bot", &list, Path::new("tokens")).is_ok());
        let twice = refused("ci");
        assert_eq!(twice.fault.message, "tokens already has a token ci");
        assert!(twice.fault.hint.unwrap().ends_with("`dsctl token revoke ci --file tokens`"));
        for name in ["a b", "", "a\nb"] {
            let failure = refused(name);
            assert!(failure.fault.message.contains("letters, digits"), "{failure:?}");
            assert_eq!(failure.exit.number(), 64);
        }
    }
}
