//! Mutation testing: agents and portals with one deliberate defect, used to verify that the checks
//! detect it.
//!
//! Each defect is guarded by [`mutant!`](crate::mutant!) with its name. In normal builds the macro
//! is `false` and the defect is compiled out. With `--cfg mutants`, a process selects one mutant at
//! startup. A table in `xtask` lists each defect and the check that must detect it.

/// Whether the named mutant is active.
#[cfg(not(mutants))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        false
    };
}

/// Whether the named mutant is active.
#[cfg(mutants)]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::mutant::is($name)
    };
}

#[cfg(mutants)]
static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Activates a mutant for the rest of the process. Only the first call has an effect.
#[cfg(mutants)]
pub fn choose(name: String) {
    CHOSEN.get_or_init(|| name);
}

/// Whether the named mutant is active.
#[cfg(mutants)]
pub fn is(name: &str) -> bool {
    CHOSEN.get().is_some_and(|chosen| chosen == name)
}
