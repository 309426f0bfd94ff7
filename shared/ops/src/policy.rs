//! What the tables of verbs say of each: what it does to the thing that it names, and what a name means that does not exist.

/// The most that a verb does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing.
    Reads,
    /// It changes what exists.
    Changes,
    /// It also makes what does not exist.
    Creates,
    /// What it removes cannot be brought back. The first line of its help says so.
    Destroys,
}

/// What a verb makes of a lock, queue, key or node that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unknown {
    /// It takes no name, or only groups other verbs.
    Unnamed,
    /// Nothing is amiss: a lock is free, and a key is absent.
    Free,
    /// It makes a new queue. If the name is nearly that of another, `dsctl` says so.
    New,
    /// It succeeds, for the first job may be yet to come; `dsctl` says that the queue has had none.
    Remark,
    /// It fails, and `dsctl` names what may be meant.
    Fails,
}

/// The row of one verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The name of its type, such as `ForceRelease`.
    pub verb: &'static str,
    /// What it does.
    pub effect: Effect,
    /// What an unknown name means.
    pub unknown: Unknown,
}
