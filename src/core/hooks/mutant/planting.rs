//! Switches one planted bug on in the current thread.

use super::Mutant;

/// Whether this build can plant bugs.
pub const IS_AVAILABLE: bool = cfg!(feature = "mutants");

#[cfg(feature = "mutants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Runs `what` with `mutant` planted in this thread. Then restores the bug planted before, if any.
///
/// Without the feature `mutants` it plants nothing.
pub fn plant<T>(mutant: Option<Mutant>, what: impl FnOnce() -> T) -> T {
    #[cfg(feature = "mutants")]
    {
        /// Restores the bug even after a panic, which is one way to find a bug.
        struct Before(Option<Mutant>);
        impl Drop for Before {
            fn drop(&mut self) {
                PLANTED.set(self.0);
            }
        }
        let _before = Before(PLANTED.replace(mutant));
        what()
    }
    #[cfg(not(feature = "mutants"))]
    {
        let _ = mutant;
        what()
    }
}

/// Whether this bug is planted in this thread. Use [`mutant!`](crate::mutant!) instead.
#[cfg(feature = "mutants")]
#[inline]
pub fn is_planted(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}

/// Whether this bug is planted in this thread: never, in this build.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_planted(_mutant: Mutant) -> bool {
    false
}
