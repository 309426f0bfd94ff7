//! The lines of a transcript:
//!
//! `+500` time passes · `clock 900` the leader's clock says · `term 2` · `format 2` ·
//! `settings lock_delay=0 …` ·
//! `tick` · `alive 1 2` · `restart` (from a snapshot) · `backup` (restored) · reads: `get L`,
//! `list [prefix=] [after=] [limit=] [waiting]`, `validate L T`, `holders L,L`, `lookup KEY`, `graph`, `sessions`,
//! `counts`, `next` · and requests, several in one entry when parted by ` | `:
//! `KEY open OWNER [ttl=] [ephemeral]`, `KEY close`,
//! `KEY acquire a,b:shared,c:2/3 [owner=] [wait=] [policy=] [age=] [hold=]`, `KEY cancel KEY`,
//! `KEY take a,b:shared [owner=] [wait=] [ttl=] [policy=] [line=1,2] [keeps] [label]`,
//! `parse_acquire` with `[note=] [waiting=]`, `KEY take-in a,b [wait=] [line=] [keeps] [hold=] [note=]`,
//! `KEY close-later MS`, `KEY release L [token=] [session=] [owner=] [all]`,
//! `KEY renew L token= [session=] [ttl=]`,
//! `KEY convert L token= to= [wait=]`, `KEY force L token= reason=`.
//! A key is `dN` (detached) or `session.seq[/first_outstanding]`.

use dsync_core::lock::{
    Acquire, Batch, Command, LockSpec, Mode, NewSession, Policy, Request, RequestKey, Requester,
    SessionId, Settings, Token,
};
use dsync_core::protocol::name::Name;

/// A parsed input line of a transcript.
#[derive(Debug)]
pub(crate) enum Line {
    Time(u64),
    Clock(u64),
    Term(u64),
    Format(u16),
    Settings(Settings),
    Entry(Batch),
    Read(Read),
    Restart,
    Backup,
}

/// A read-only query of the machine.
#[derive(Debug)]
pub(crate) enum Read {
    Get(String),
    List { prefix: String, waiting: bool, after: Option<Name>, limit: usize },
    Validate(String, Token),
    Lookup(RequestKey),
    Holders(Vec<Name>),
    Graph,
    Sessions,
    Counts,
    Next,
}

/// The words of a line, each either a plain word or `name=value`.
struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    fn at(&self, place: usize) -> &'a str {
        self.0.get(place).copied().unwrap_or_else(|| panic!("{:?} is too short", self.0))
    }

    fn value(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find_map(|w| w.strip_prefix(name)?.strip_prefix('='))
    }

    fn number(&self, name: &str, default: u64) -> u64 {
        self.value(name).map_or(default, |text| text.parse().unwrap())
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn token(&self) -> Token {
        Token(self.value("token").unwrap().parse().unwrap())
    }
}

/// Parses one input line.
pub(crate) fn parse_line(text: &str, settings: Settings) -> Line {
    let words = Words(text.split_whitespace().collect());
    match words.at(0) {
        "clock" => Line::Clock(words.at(1).parse().unwrap()),
        "term" => Line::Term(words.at(1).parse().unwrap()),
        "format" => Line::Format(words.at(1).parse().unwrap()),
        "settings" => Line::Settings(Settings {
            new_term_grace_ms: words.number("new_term_grace", settings.new_term_grace_ms),
            lock_delay_ms: words.number("lock_delay", settings.lock_delay_ms),
            wound_grace_ms: words.number("wound_grace", settings.wound_grace_ms),
            min_ttl_ms: words.number("min_ttl", settings.min_ttl_ms),
        }),
        "restart" => Line::Restart,
        "backup" => Line::Backup,
        "tick" => Line::Entry(Batch { settings, ..Batch::default() }),
        "alive" => {
            let ids = words.0.iter().skip(1).map(|w| SessionId(w.parse().unwrap()));
            Line::Entry(Batch { settings, keep_alives: ids.collect(), requests: Vec::new() })
        }
        "get" => Line::Read(Read::Get(words.at(1).to_owned())),
        "list" => Line::Read(Read::List {
            prefix: words.value("prefix").unwrap_or_default().to_owned(),
            waiting: words.has("waiting"),
            after: words.value("after").map(name),
            limit: usize::try_from(words.number("limit", 100)).unwrap(),
        }),
        "validate" => {
            Line::Read(Read::Validate(words.at(1).to_owned(), Token(words.at(2).parse().unwrap())))
        }
        "lookup" => Line::Read(Read::Lookup(key(words.at(1)).0)),
        "holders" => Line::Read(Read::Holders(words.at(1).split(',').map(name).collect())),
        "graph" => Line::Read(Read::Graph),
        "sessions" => Line::Read(Read::Sessions),
        "counts" => Line::Read(Read::Counts),
        "next" => Line::Read(Read::Next),
        first => {
            if let Some(pause) = first.strip_prefix('+') {
                return Line::Time(pause.parse().unwrap());
            }
            let requests = text.split(" | ").map(parse_request).collect();
            Line::Entry(Batch { settings, keep_alives: Vec::new(), requests })
        }
    }
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn key(text: &str) -> (RequestKey, u64) {
    if let Some(number) = text.strip_prefix('d') {
        return (RequestKey::Detached(number.parse().unwrap()), 0);
    }
    let (session, rest) = text.split_once('.').unwrap_or_else(|| panic!("{text}: not a key"));
    let (seq, first) = rest.split_once('/').unwrap_or((rest, "0"));
    let key = RequestKey::Session {
        session: SessionId(session.parse().unwrap()),
        seq: seq.parse().unwrap(),
    };
    (key, first.parse().unwrap())
}

fn ids(text: &str) -> impl Iterator<Item = u128> {
    text.split(',').map(|id| id.parse().unwrap())
}

fn parse_mode(text: &str) -> Mode {
    match text {
        "exclusive" => Mode::Exclusive,
        "shared" => Mode::Shared,
        permits => {
            let (take, of) = permits.split_once('/').unwrap();
            Mode::Permits { take: take.parse().unwrap(), of: of.parse().unwrap() }
        }
    }
}

fn parse_lock_spec(text: &str) -> LockSpec {
    let (lock, how) = text.split_once(':').unwrap_or((text, "exclusive"));
    LockSpec { lock: name(lock), mode: parse_mode(how) }
}

fn parse_request(text: &str) -> Request {
    let words = Words(text.split_whitespace().collect());
    let (key, first_outstanding) = key(words.at(0));
    Request { key, first_outstanding, command: command(&words) }
}

fn parse_policy(words: &Words<'_>) -> Policy {
    match words.value("policy") {
        Some("wound-wait") => Policy::WoundWait,
        Some("wait-die") => Policy::WaitDie,
        _ => Policy::Detect,
    }
}

/// Builds the request of a shell command. With `keeps` it is the request of `lock run`, and with
/// `label` that of `lock run` in format 2, which only its description identifies.
fn parse_take(words: &Words<'_>) -> Command {
    let labelled = words.has("keeps") || words.has("label");
    let session = NewSession {
        owner: name(words.value("owner").unwrap_or("me")),
        meta: if labelled { "dsctl lock run" } else { "" }.to_owned(),
        ttl_ms: words.number("ttl", 15_000),
    };
    let waiting_ttl_ms = session.ttl_ms.min(5_000);
    let requester = Requester::Take {
        session: Some(session),
        line: words.value("line").into_iter().flat_map(ids).collect(),
        self_renewing: words.has("keeps"),
    };
    let plain = Acquire::new(words.at(2).split(',').map(parse_lock_spec).collect(), requester);
    let wait_ms = words.number("wait", 0);
    Acquire { wait_ms, policy: parse_policy(words), waiting_ttl_ms, ..plain }.into()
}

fn parse_acquire(words: &Words<'_>) -> Command {
    let wants = words.at(2).split(',').filter(|w| !w.is_empty()).map(parse_lock_spec).collect();
    let owner = name(words.value("owner").unwrap_or("me"));
    let policy = parse_policy(words);
    let [wait_ms, age, max_hold_ms, waiting_ttl_ms] =
        ["wait", "age", "hold", "waiting"].map(|name| words.number(name, 0));
    let note = words.value("note").unwrap_or_default().to_owned();
    Command::from(Acquire {
        wait_ms,
        policy,
        max_hold_ms,
        note,
        waiting_ttl_ms,
        ..Acquire::new(wants, Requester::Owner { owner, age })
    })
}

fn command(words: &Words<'_>) -> Command {
    match words.at(1) {
        "open" => Command::OpenSession {
            ttl_ms: words.number("ttl", 15_000),
            owner: name(words.at(2)),
            meta: words.value("meta").unwrap_or_default().to_owned(),
            ephemeral: words.has("ephemeral"),
        },
        "close" => Command::CloseSession,
        "acquire" => parse_acquire(words),
        "take-in" => Command::from(Acquire {
            waiting_ttl_ms: 5_000,
            wait_ms: words.number("wait", 0),
            policy: parse_policy(words),
            max_hold_ms: words.number("hold", 0),
            note: words.value("note").unwrap_or_default().to_owned(),
            ..Acquire::new(
                words.at(2).split(',').map(parse_lock_spec).collect(),
                Requester::Take {
                    session: None,
                    line: words.value("line").into_iter().flat_map(ids).collect(),
                    self_renewing: words.has("keeps"),
                },
            )
        }),
        "take" => parse_take(words),
        "close-later" => {
            Command::CloseLater { after_ms: words.at(2).parse().unwrap(), meta: String::new() }
        }
        "release" if words.value("session").is_some() => Command::ReleaseLevel {
            lock: name(words.at(2)),
            token: words.token(),
            session: SessionId(words.number("session", 0)),
        },
        "renew" if words.value("session").is_some() => Command::RenewLevel {
            lock: name(words.at(2)),
            token: words.token(),
            session: SessionId(words.number("session", 0)),
            ttl_ms: words.value("ttl").map(|t| t.parse().unwrap()),
        },
        "cancel" => Command::Cancel { target: key(words.at(2)).0 },
        "release" => Command::Release {
            lock: name(words.at(2)),
            token: words.value("token").map(|t| Token(t.parse().unwrap())),
            owner: words.value("owner").map(name),
            all: words.has("all"),
        },
        "renew" => Command::Renew {
            lock: name(words.at(2)),
            token: words.token(),
            ttl_ms: words.value("ttl").map(|t| t.parse().unwrap()),
        },
        "convert" => Command::Convert {
            lock: name(words.at(2)),
            token: words.token(),
            to: parse_mode(words.value("to").unwrap()),
            wait_ms: words.number("wait", 0),
        },
        "force" => Command::ForceRelease {
            lock: name(words.at(2)),
            token: words.token(),
            actor: name("root@ops"),
            reason: words.value("reason").unwrap_or_default().to_owned(),
        },
        other => panic!("{other}: no such request"),
    }
}
