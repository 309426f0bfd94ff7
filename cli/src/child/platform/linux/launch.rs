//! How a guardian starts a command for `dsctl`.
//!
//! `dsctl` sends a [`Header`] with the command's stdin, stdout and stderr, followed by its arguments
//! and environment. The answer is the error number of the start, or 0. Until its exec, the command
//! shares the guardian's memory, as with vfork(2), so no page table is copied.
#![expect(unsafe_code, reason = "starts a command from a process that must not allocate")]

use std::collections::BTreeMap;
use std::ffi::{OsString, c_char, c_int, c_void};
use std::io::{self, IoSlice, IoSliceMut, PipeWriter, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{env, iter, ptr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

use super::guardian::check_syscall;
use crate::child::system::Setup;
use crate::child::{Launch, poll_stop_signal};

const STOP_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// By how many bytes the words of a later command may exceed those of a guardian's first.
const SPARE_BYTES: usize = 16 * 1024;
/// The stack of a command before its exec, in addition to the copy of the argument list that
/// execvp(3) makes for a script without `#!`.
const STACK_BYTES: usize = 128 * 1024;
/// The size of the control message with the three standard streams.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(3));

/// The fixed part of a request.
#[derive(Debug, Clone, Copy)]
struct Header {
    /// The length of the words that follow, each with a zero byte at its end.
    length: usize,
    /// How many of the words are arguments. The others are the environment.
    arguments: usize,
    setup: Setup,
    follows_setsid: bool,
}

type EncodedHeader = [[u8; 8]; 7];

impl Header {
    fn encode(self) -> EncodedHeader {
        let Setup { has_group, takes_terminal, is_at_terminal, deadline } = self.setup;
        let nanos = deadline.and_then(|time| u64::try_from(time.as_nanos()).ok());
        let [length, arguments] =
            [self.length, self.arguments].map(|count| u64::try_from(count).unwrap_or(u64::MAX));
        let flags = [has_group, takes_terminal, is_at_terminal, self.follows_setsid];
        let [group, takes, at, follows] = flags.map(u64::from);
        let nanos = nanos.unwrap_or(u64::MAX);
        [length, arguments, group, takes, at, follows, nanos].map(u64::to_ne_bytes)
    }

    fn decode(bytes: EncodedHeader) -> Option<Self> {
        let [length, arguments, group, takes, at, follows, nanos] = bytes.map(u64::from_ne_bytes);
        let [has_group, takes_terminal, is_at_terminal] = [group, takes, at].map(|flag| flag != 0);
        let deadline = Some(Duration::from_nanos(nanos));
        Some(Self {
            length: length.try_into().ok()?,
            arguments: arguments.try_into().ok()?,
            setup: Setup { has_group, takes_terminal, is_at_terminal, deadline },
            follows_setsid: follows != 0,
        })
    }
}

/// Returns the arguments and the environment of a command, each word with a zero byte at its end.
fn encode_words(launch: &Launch<'_>) -> io::Result<Vec<u8>> {
    let mut environment: BTreeMap<OsString, OsString> = env::vars_os().collect();
    environment.extend(launch.variables.iter().map(|(name, value)| (name.into(), value.into())));
    let variables = environment.into_iter().map(|(mut word, value)| {
        word.push("=");
        word.push(value);
        word
    });
    let mut bytes = Vec::new();
    for word in iter::once(launch.program).chain(launch.arguments).cloned().chain(variables) {
        if word.as_encoded_bytes().contains(&0) {
            let text = "an argument or a variable contains a zero byte";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        bytes.extend_from_slice(word.as_encoded_bytes());
        bytes.push(0);
    }
    Ok(bytes)
}

/// Returns both ends of a channel for commands that are not much larger than `first`.
pub(super) fn channel(first: &Launch<'_>) -> io::Result<(Launcher, Starter)> {
    let (ours, theirs) = UnixStream::pair()?;
    let capacity = encode_words(first)?.len() + SPARE_BYTES;
    let starter = Starter {
        socket: theirs,
        words: Vec::with_capacity(capacity),
        // A word has at least one byte, and each of the two lists ends with a null pointer.
        pointers: Vec::with_capacity(capacity + 2),
        stack: Vec::with_capacity(STACK_BYTES / size_of::<StackUnit>() + capacity),
    };
    Ok((Launcher { socket: ours, capacity }, starter))
}

/// The end of the channel in `dsctl`.
#[derive(Debug)]
pub(in crate::child) struct Launcher {
    socket: UnixStream,
    /// The most bytes of words that the guardian has room for.
    capacity: usize,
}

impl Launcher {
    /// Sends a command to the guardian, and blocks until its exec has succeeded or failed, or until
    /// the guardian has died.
    pub(in crate::child) fn start(&self, guardian: Pid, launch: &Launch<'_>) -> io::Result<()> {
        let words = encode_words(launch)?;
        if words.len() > self.capacity {
            return Err(io::ErrorKind::ArgumentListTooLong.into());
        }
        let arguments = launch.arguments.len() + 1;
        let Launch { setup, follows_setsid, .. } = *launch;
        let header = Header { length: words.len(), arguments, setup, follows_setsid };
        let message = [header.encode().as_flattened(), &words].concat();

        // SAFETY: the standard streams stay open.
        let mut streams = [0, 1, 2].map(|fd| unsafe { BorrowedFd::borrow_raw(fd) });
        for (stream, pipe) in streams.iter_mut().zip(&launch.pipes) {
            *stream = pipe.as_ref().map_or(*stream, AsFd::as_fd);
        }
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&streams));
        let parts = [IoSlice::new(&message)];
        let sent =
            retry_on_intr(|| sendmsg(&self.socket, &parts, &mut control, SendFlags::NOSIGNAL))?;
        (&self.socket).write_all(message.get(sent..).unwrap_or_default())?;

        // A suspended guardian would block `dsctl`, and with it the renewals for other commands.
        while poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&STOP_CHECK_INTERVAL))
            .map_or_else(|error| error == Errno::INTR, |ready| ready == 0)
        {
            if poll_stop_signal(guardian).is_some() {
                kill_process(guardian, Signal::CONT).unwrap_or_default();
            }
        }
        let mut answer = [0; 4];
        match (&self.socket).read_exact(&mut answer).map(|()| i32::from_ne_bytes(answer)) {
            Ok(error @ 1..) => Err(io::Error::from_raw_os_error(error)),
            // A guardian that has died may have started the command. Its reports show that.
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// A part of a stack, with the alignment that all architectures accept.
#[repr(C, align(16))]
struct StackUnit([u8; 16]);

/// The end of the channel in the guardian. Its buffers are allocated before the fork, and never grow.
pub(super) struct Starter {
    socket: UnixStream,
    words: Vec<u8>,
    pointers: Vec<*const c_char>,
    stack: Vec<StackUnit>,
}

/// A request whose words are in the buffer of the [`Starter`].
pub(super) struct Request {
    header: Header,
    streams: [OwnedFd; 3],
}

impl Request {
    pub(super) const fn follows_setsid(&self) -> bool {
        self.header.follows_setsid
    }
}

/// What the command's process needs until its exec.
struct Exec<'a> {
    request: Request,
    arguments: &'a [*const c_char],
    environment: &'a [*const c_char],
    guardian: Pid,
    mask: &'a libc::sigset_t,
    reports: BorrowedFd<'a>,
    errors: PipeWriter,
}

impl Starter {
    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Waits for the next request. Returns `None` if `dsctl` is gone.
    pub(super) fn receive(&mut self) -> Option<Request> {
        let mut bytes = EncodedHeader::default();
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(bytes.as_flattened_mut())];
        let receive = || recvmsg(&self.socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC);
        let received = retry_on_intr(receive).ok()?.bytes;
        let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() else {
            return None;
        };
        let streams = [files.next()?, files.next()?, files.next()?];
        self.socket.read_exact(bytes.as_flattened_mut().get_mut(received..)?).ok()?;
        let header = Header::decode(bytes).filter(|it| it.length <= self.words.capacity())?;
        self.words.resize(header.length, 0);
        self.socket.read_exact(&mut self.words).ok()?;
        Some(Request { header, streams })
    }

    /// Starts the command with the signal mask `mask`, and answers `dsctl`. The new process writes
    /// its id to `reports`. Returns that id, unless the start has failed.
    pub(super) fn start(
        &mut self,
        request: Request,
        reports: BorrowedFd<'_>,
        mask: &libc::sigset_t,
    ) -> Option<Pid> {
        let started = self.spawn(request, reports, mask);
        send_number(self.socket(), started.as_ref().map_or_else(error_number, |_| 0));
        started.ok()
    }

    fn spawn(
        &mut self,
        request: Request,
        reports: BorrowedFd<'_>,
        mask: &libc::sigset_t,
    ) -> io::Result<Pid> {
        let count = request.header.arguments;
        let mut words = self.words.split_inclusive(|byte| *byte == 0).map(|it| it.as_ptr().cast());
        self.pointers.clear();
        for word in words.by_ref().take(count) {
            self.pointers.push(word);
        }
        self.pointers.push(ptr::null());
        for word in words {
            self.pointers.push(word);
        }
        self.pointers.push(ptr::null());
        let lists = self.pointers.split_at_checked(count + 1);
        let (arguments, environment) = lists.ok_or(io::ErrorKind::InvalidData)?;
        // An error returns through a pipe, because emulators replace vfork by fork.
        let (mut error_reader, errors) = io::pipe()?;
        let guardian = getpid();
        let mut exec = Exec { request, arguments, environment, guardian, mask, reports, errors };
        let stack_top = self.stack.spare_capacity_mut().as_mut_ptr_range().end;
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        // SAFETY: the child has its own stack. The guardian is suspended until the child's exec or
        // exit, so `exec` stays valid, and nothing else uses the shared memory meanwhile.
        let cloned = check_syscall(unsafe {
            libc::clone(run_command, stack_top.cast(), flags, (&raw mut exec).cast())
        });
        drop(exec);
        let command = Pid::from_raw(cloned?).ok_or(io::ErrorKind::InvalidData)?;
        let mut error = [0; 4];
        if error_reader.read_exact(&mut error).is_err() {
            return Ok(command);
        }
        // `dsctl` takes the terminal back only from a process group that is gone.
        waitpid(Some(command), WaitOptions::empty()).unwrap_or_default();
        Err(io::Error::from_raw_os_error(i32::from_ne_bytes(error)))
    }
}

/// The entry point of the command's process.
extern "C" fn run_command(exec: *mut c_void) -> c_int {
    // SAFETY: `Starter::spawn` passes an `Exec` that outlives this call.
    let exec = unsafe { &*exec.cast::<Exec<'_>>() };
    send_number(exec.errors.as_fd(), error_number(&exec.run()));
    127
}

impl Exec<'_> {
    /// Replaces this process by the command. Returns only if that fails.
    fn run(&self) -> io::Error {
        if let Err(error) = self.prepare() {
            return error;
        }
        let program = self.arguments.first().copied().unwrap_or(ptr::null());
        // SAFETY: both lists end with a null pointer, and their words with a zero byte. execvpe
        // searches PATH without allocating memory.
        unsafe {
            libc::sigprocmask(libc::SIG_SETMASK, self.mask, ptr::null_mut());
            libc::execvpe(program, self.arguments.as_ptr(), self.environment.as_ptr());
        }
        io::Error::last_os_error()
    }

    fn prepare(&self) -> io::Result<()> {
        for (stream, number) in self.request.streams.iter().zip(0..) {
            // SAFETY: this process has its own table of descriptors.
            check_syscall(unsafe { libc::dup2(stream.as_raw_fd(), number) })?;
        }
        self.request.header.setup.apply(self.guardian)?;
        send_number(self.reports, getpid().as_raw_pid());
        Ok(())
    }
}

fn error_number(error: &io::Error) -> c_int {
    error.raw_os_error().unwrap_or(libc::EINVAL)
}

/// Writes a number in one piece. Errors are ignored: if `dsctl` has died, the guardian notices the
/// closed socket.
pub(super) fn send_number(to: BorrowedFd<'_>, number: i32) {
    rustix::io::write(to, &number.to_ne_bytes()).unwrap_or_default();
}
