//! Makes subcommands of the verbs in `dsync_ops`.

use dsync_ops::{Answer, Operation, Verdict};

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;

/// A subcommand that can be executed with its parsed arguments.
pub(crate) trait Execute {
    /// Runs the subcommand, and prints its result.
    async fn execute(self, ctx: &Ctx) -> Result<Exit>;
}

impl<O: Operation> Execute for O {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        print(ctx, &self.run(ctx).await?)
    }
}

/// Prints an answer, and returns the exit code or failure that its verdict calls for.
pub(crate) fn print(ctx: &Ctx, answer: &impl Answer) -> Result<Exit> {
    let end = match answer.verdict() {
        Verdict::Done => Ok(Exit::Done),
        Verdict::Findings => Ok(Exit::Findings),
        Verdict::Incomplete => Ok(Exit::Unavailable),
        // Report the error on stderr, because the answer is printed to stdout.
        Verdict::Partly(error) => Err(Failure::from(error).on_stderr()),
        Verdict::Failed(error) => return Err(error.into()),
    };
    ctx.out.show(&answer.view())?;
    end
}

/// Declares `enum Verb` with the subcommands in a table of verbs. For each verb marked `own`, a
/// type of that name must be in scope, and implement clap's `Args` and [`Execute`].
macro_rules! subcommands {
    (@$noun:ident [$($done:tt)*] $verb:ident derived $http:ident $e:ident $u:ident; $($rest:tt)*) => {
        subcommands!(@$noun [$($done)* $verb(dsync_ops::$noun::$verb)] $($rest)*);
    };
    (@$noun:ident [$($done:tt)*] $verb:ident own $http:ident $e:ident $u:ident; $($rest:tt)*) => {
        subcommands!(@$noun [$($done)* $verb($verb)] $($rest)*);
    };
    (@$noun:ident [$($done:tt)*] $verb:ident none $http:ident $e:ident $u:ident; $($rest:tt)*) => {
        subcommands!(@$noun [$($done)*] $($rest)*);
    };
    (@$noun:ident [$($verb:ident($args:ty))*]) => {
        #[derive(Debug, clap::Subcommand)]
        pub(crate) enum Verb {
            $($verb(Box<$args>),)*
        }

        impl Verb {
            /// Runs the subcommand.
            pub(crate) async fn run(
                self,
                ctx: &$crate::ctx::Ctx,
            ) -> $crate::error::Result<$crate::exit::Exit> {
                match self {
                    $(Self::$verb(args) => {
                        Box::pin($crate::verbs::Execute::execute(*args, ctx)).await
                    })*
                }
            }
        }
    };
    ($noun:ident: $($rows:tt)*) => {
        subcommands!(@$noun [] $($rows)*);
    };
}
pub(crate) use subcommands;
