//! Mutation testing: agents and portals with one deliberate defect, used to verify that the checks
//! detect it.
//!
//! Each defect is guarded by [`mutant!`](crate::mutant!) with its name. In release builds the macro
//! is `false` and the defect is compiled out. In a debug build, or with `--cfg mutants`, `loadgen`
//! can select one at startup. A table in `xtask` lists each defect and the check that must detect
//! it.

/// Whether the named mutant is active.
#[cfg(not(any(debug_assertions, mutants)))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        false
    };
}

/// Whether the named mutant is active.
#[cfg(any(debug_assertions, mutants))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::mutant::is($name)
    };
}

#[cfg(any(debug_assertions, mutants))]
static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Activates a mutant for the rest of the process. Only the first call has an effect.
#[cfg(any(debug_assertions, mutants))]
pub fn choose(name: String) {
    CHOSEN.get_or_init(|| name);
}

/// Whether the named mutant is active.
#[cfg(any(debug_assertions, mutants))]
// Inlined comparisons would remove the names by which `xtask` finds mutants in a binary.
#[inline(never)]
pub fn is(name: &str) -> bool {
    CHOSEN.get().is_some_and(|chosen| chosen == name)
}

/// The name of the active mutant.
pub fn chosen() -> Option<&'static str> {
    #[cfg(any(debug_assertions, mutants))]
    return CHOSEN.get().map(String::as_str);
    #[cfg(not(any(debug_assertions, mutants)))]
    None
}
