//! The verbs of the cache.

mod delete;
mod expiry;
mod fence;
mod get;
mod increment;
mod inspect;
mod invalidate;
mod keys;
mod load;
mod lost;
mod policy;
mod results;
pub mod service;
mod set;
mod stats;
mod view;

pub use delete::{CacheDeletion, CacheDeletionList, Del, DeleteKey};
pub use expiry::{Expire, Persist, Touch};
pub use fence::{CacheFence, ClearFence};
pub use get::{CacheValue, CacheValueList, Get, Mget};
pub use increment::{CacheSum, Incr};
pub use inspect::{CacheInspection, Inspect};
pub use invalidate::{CacheInvalidation, Invalidate};
pub use keys::{CacheKeyList, Keys};
pub use load::{CacheLoad, Load, RenewLoad};
pub use lost::{CacheLostList, Lost};
pub use policy::{CacheUsage, Policy, SetPolicy};
pub use results::{KeyResult, KeyResults};
pub use set::{CacheSet, CacheSetList, Fence, Mset, Set, SetCondition, ValueFields};
pub use stats::{CacheStatsList, Rate, Rates, Stats, up_cell};
pub use view::{CacheView, View};

/// The verbs of `cache`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! cache_verbs {
    ($then:ident) => {
        $then! { cache:
            // verb    dsctl    HTTP
            Get        own      derived;
            Set        own      own;
            Del        derived  derived;
            DeleteKey  none     own;
            Incr       derived  derived;
            Expire     derived  derived;
            Persist    derived  derived;
            Touch      derived  derived;
            Load       none     own;
            RenewLoad  none     derived;
            Mget       own      derived;
            Mset       own      derived;
            Invalidate own      derived;
            Inspect    derived  derived;
            Stats      own      derived;
            Policy     derived  derived;
            SetPolicy  derived  derived;
            ClearFence derived  derived;
            Keys       own      derived;
            Lost       derived  derived;
            View       derived  derived;
        }
    };
}
