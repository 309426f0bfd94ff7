//! The verbs of the cache.

mod delete;
mod elements;
mod expiry;
mod fence;
mod get;
mod import;
mod increment;
mod inspect;
mod invalidate;
mod keys;
mod load;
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
pub use import::{CacheImport, Import, SkipImport};
pub use increment::{CacheSum, Incr};
pub use inspect::{CacheInspection, Inspect};
pub use invalidate::{CacheInvalidation, Invalidate};
pub use keys::{CacheKeyList, Keys};
pub use load::{CacheLoad, Load, RenewLoad};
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
            // verb    dsctl    HTTP     effect    unknown name
            Get        own      derived  Reads     Fails;
            Set        own      own      Creates   Free;
            Del        derived  derived  Destroys  Free;
            DeleteKey  none     own      Destroys  Free;
            Incr       derived  derived  Creates   Free;
            Expire     derived  derived  Changes   Fails;
            Persist    derived  derived  Changes   Fails;
            Touch      derived  derived  Changes   Fails;
            Load       none     own      Creates   Free;
            RenewLoad  none     derived  Changes   Fails;
            Mget       own      derived  Reads     Free;
            Mset       own      derived  Creates   Free;
            Invalidate own      derived  Destroys  Unnamed;
            Inspect    derived  derived  Reads     Free;
            Stats      own      derived  Reads     Unnamed;
            Policy     derived  derived  Reads     Unnamed;
            SetPolicy  own      derived  Changes   Unnamed;
            Import     derived  derived  Changes   Unnamed;
            SkipImport none     derived  Changes   Unnamed;
            ClearFence derived  derived  Changes   Free;
            Keys       own      derived  Reads     Unnamed;
            View       derived  derived  Reads     Unnamed;
        }
    };
}
