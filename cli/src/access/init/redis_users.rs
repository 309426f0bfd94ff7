//! The users of the cluster's own Redis, in the format of its `aclfile`.

use std::path::Path;

use dsync::secure::ClusterSecret;

use crate::error::Result;
use crate::settings::files::{FileMode, create, read, replace};

use super::derived_from_other_secret_error;

const REDIS_USER: &str = ClusterSecret::REDIS_USER;
/// The ACL rules that every version of `dsctl` has given to the dsync user.
const FIRST_RIGHTS: &str = "+@all -@admin -@dangerous +info +config|get";
/// Additional commands that later versions allow. They are needed for backups, because
/// `redis-cli --rdb` fetches a snapshot the way a replica does.
const LATER_COMMANDS: [&str; 3] = ["sync", "psync", "replconf"];

/// Creates or updates the ACL file, and returns whether an existing file was changed. If `all` is
/// set, `hashes` covers every valid secret, so other passwords are removed.
pub(crate) fn write_acl_file(file: &Path, hashes: &[String], all: bool) -> Result<bool> {
    create(file, &new_acl_file_text(hashes), FileMode::Everyone)?;
    let there = read(file)?.unwrap_or_default();
    if !hashes.iter().any(|hash| there.contains(hash)) {
        return Err(derived_from_other_secret_error(file));
    }
    let wanted = if all { with_passwords(&there, hashes) } else { there.clone() };
    let wanted = grant_later_commands(&wanted);
    if wanted == there {
        return Ok(false);
    }
    replace(file, &wanted, FileMode::Everyone)?;
    Ok(true)
}

/// Returns the contents of a new ACL file, which limits the dsync user to dsync's keys and
/// channels.
///
/// The `default` user needs no password, so it is disabled. It keeps its rights, because Redis
/// replays its append-only file as that user, and would skip the commands that it may not run.
/// `resetchannels` is needed because Redis 6.2 gives a new user all channels, and refuses to start
/// if another pattern is added.
fn new_acl_file_text(hashes: &[String]) -> String {
    let passwords: Vec<String> = hashes.iter().map(|hash| format!("#{hash}")).collect();
    let passwords = passwords.join(" ");
    grant_later_commands(&format!(
        "user default off ~* &* +@all\n\
         user {REDIS_USER} on {passwords} ~dsync:* resetchannels &dsync:* {FIRST_RIGHTS}\n"
    ))
}

fn is_dsync_user_line(line: &str) -> bool {
    line.split_whitespace().take(2).eq(["user", REDIS_USER])
}

/// Adds the commands that earlier versions did not grant to the dsync user. Preserves an operator's
/// changes, such as custom rules or an explicitly forbidden command.
fn grant_later_commands(users: &str) -> String {
    let line = |line: &str| {
        let is_named = |command: &str| {
            line.split_whitespace().any(|word| word.strip_prefix(['+', '-']) == Some(command))
        };
        let missing: Vec<&str> = LATER_COMMANDS.into_iter().filter(|one| !is_named(one)).collect();
        let rest = line.split_once(FIRST_RIGHTS).map(|(_, rest)| rest);
        let is_as_written = rest.is_some_and(|rest| !rest.contains("-@"));
        if is_dsync_user_line(line) && is_as_written && !missing.is_empty() {
            format!("{} +{}\n", line.trim_end(), missing.join(" +"))
        } else {
            line.to_owned()
        }
    };
    users.split_inclusive('\n').map(line).collect()
}

/// Replaces the passwords of the dsync user with `hashes`, and leaves everything else unchanged.
fn with_passwords(users: &str, hashes: &[String]) -> String {
    let line = |line: &str| {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let is_password = |word: &&str| word.starts_with(['#', '>']);
        let mut has: Vec<String> = words
            .iter()
            .filter(|word| is_password(word))
            .map(|word| word.replace('#', ""))
            .collect();
        let mut wants = hashes.to_vec();
        has.sort();
        wants.sort();
        if !is_dsync_user_line(line) || has == wants {
            return format!("{line}\n");
        }
        words.retain(|word| !is_password(word));
        let (beginning, rest) = words.split_at(words.len().min(3));
        let passwords = hashes.iter().map(|hash| format!("#{hash}"));
        let beginning = beginning.iter().map(|word| (*word).to_owned());
        let all: Vec<String> =
            beginning.chain(passwords).chain(rest.iter().map(|word| (*word).to_owned())).collect();
        format!("{}\n", all.join(" "))
    };
    users.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_acl_rights_are_added_unless_the_operator_changed_the_rules() {
        let first = format!("user dsync on #aa ~dsync:* {FIRST_RIGHTS}");
        let all = grant_later_commands(&format!("{first}\n"));
        assert!(all.starts_with(&format!("{first} +sync +psync +replconf")), "{all}");
        assert_eq!(grant_later_commands(&all), all);
        assert!(!grant_later_commands(&format!("{first} -sync")).contains("+sync"));
        for own in [
            "user dsync on #aa ~dsync:* +@read +@write".to_owned(),
            format!("{first} -@slow\n"),
            format!("user other on #aa ~* {FIRST_RIGHTS}\n"),
        ] {
            assert_eq!(grant_later_commands(&own), own);
        }
    }

    #[test]
    fn replacing_passwords_preserves_other_users_and_rights() {
        let of = |hashes: &[&str]| hashes.iter().map(|hash| (*hash).to_owned()).collect::<Vec<_>>();
        let old = of(&["aa"]);
        let both = of(&["aa", "bb"]);
        let new = of(&["bb"]);
        let mine = "user backup on #cc ~* +@read\n";
        let with = |hashes: &[String]| format!("{}{mine}", new_acl_file_text(hashes));
        let rights = "user dsync on #aa ~dsync:* resetchannels &dsync:* ";
        assert!(with(&old).contains(rights), "as Redis 6.2 wants it too");
        assert_eq!(with_passwords(&with(&old), &both), with(&both));
        let swapped = of(&["bb", "aa"]);
        assert_eq!(
            with_passwords(&with(&both), &swapped),
            with(&both),
            "Redis need not read it again"
        );
        assert_eq!(with_passwords(&with(&both), &new), with(&new));
        let plain = "user dsync on >hunter2 ~dsync:* +@all\n";
        assert_eq!(with_passwords(plain, &new), "user dsync on #bb ~dsync:* +@all\n");
    }
}
