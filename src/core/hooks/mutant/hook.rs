//! What the code of a planted bug uses.

/// The hook of a planted bug.
///
/// - `mutant!(SkipsScrub, return)` does `return` where that bug is planted.
/// - `mutant!(SkipsScrub && is_late, return)` does so only if `is_late`.
/// - `mutant!(SkipsScrub)` says whether the bug is planted.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutant::is_planted($crate::mutant::Mutant::$name)
    };
    ($name:ident && $when:expr, $($bug:tt)+) => {
        if $crate::mutant!($name) && $when {
            $($bug)+;
        }
    };
    ($name:ident, $($bug:tt)+) => {
        if $crate::mutant!($name) {
            $($bug)+;
        }
    };
}

/// For the bug `SeedsRngPerProcess`: a seed that is another one in each process.
pub fn seed_of_the_process() -> u64 {
    #[allow(clippy::disallowed_types, reason = "the bug")]
    let state = std::hash::RandomState::new();
    std::hash::BuildHasher::hash_one(&state, 0)
}
