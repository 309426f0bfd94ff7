//! Properties that every verb (subcommand) declares: its effect on its target, and how it handles a
//! name that does not exist.

/// The strongest effect that a verb can have on its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The verb changes nothing.
    Reads,
    /// The verb modifies an existing target.
    Changes,
    /// The verb also creates its target if it does not exist.
    Creates,
    /// The verb removes data permanently. The first line of its help text must say so.
    Destroys,
}

/// How a verb handles a lock, queue, key or node that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unknown {
    /// The verb takes no name, or is only a group of subcommands.
    Unnamed,
    /// An unknown name is not an error: the lock is free, or the key is absent.
    Free,
    /// The verb creates the queue. `dsctl` prints a note if an existing queue has a similar name.
    New,
    /// The verb succeeds, because the first job may arrive later. `dsctl` prints a note that the
    /// queue does not exist or has never had a job.
    Remark,
    /// The verb fails, and `dsctl` suggests a similar name if there is one.
    Fails,
}

/// The policy of one verb, as declared in its verb table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The name of the verb's type, such as `ForceRelease`.
    pub verb: &'static str,
    /// The strongest effect that the verb can have.
    pub effect: Effect,
    /// How the verb handles a name that does not exist.
    pub unknown: Unknown,
}
