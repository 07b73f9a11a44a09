//! Seeded bugs: mistakes made on purpose, to show that the tests of consistency find them.
//!
//! A build with the feature `seeded-bugs` holds all of them; the variable `GODWIT_BUG` turns one of them on for the
//! process, and without it nothing differs. A build without the feature holds none: [`is_on`] is the constant false
//! and the branch behind it is not compiled. A release build with the feature does not compile at all.
//!
//! `jepsen/BUGS.md` says what each bug is, where it sits and what should find it.

#[cfg(all(feature = "seeded-bugs", not(debug_assertions)))]
compile_error!(
    "seeded bugs lose data on purpose: they are built with debug assertions only, never for release"
);

/// The variable that names the one bug of the process.
pub const VARIABLE: &str = "GODWIT_BUG";

/// Every bug that some crate holds, in a build that holds them.
pub const ALL: &[&str] = &[
    "B1", "B2", "B3", "B4", "B5", "B6", "B7", "B8", "B9", "B10", "B11", "B12", "B13", "B14", "B15", "B16",
    "B17", "B18", "B19", "B20", "B21", "B23", "B24", "B25", "B26", "B27", "B28", "B29", "B30", "B31", "B32",
    "B33", "B34", "B35", "B36", "B40", "B41", "B42", "B50", "B51", "B52", "B53", "B54", "B55", "B56", "B57",
    "B58", "B59", "B60", "B61", "B62", "B63", "B64", "B65", "B66", "B70", "B71", "B72", "B73", "B74", "B75",
    "B80", "B81", "B82", "B83", "B84", "B85", "B86", "B87", "B88", "B89", "B90", "B91", "B92", "B93", "B94",
    "B95", "B96", "B97", "B100", "B101", "B102", "B103", "B104", "B105", "B106", "B110", "B111", "B112",
    "B113", "B114", "B120", "B121", "B130", "B131", "B132", "B133", "B134", "B140", "B141", "B142", "B143",
    "B144", "B150", "B160", "B161", "B162", "B163", "B170", "B171", "B172", "B173", "B174", "B175", "B176",
    "B177", "B178", "B179", "B180", "B185", "B186", "B190", "B191", "B192", "B193",
];

/// Whether the bug `name` is turned on.
#[cfg(feature = "seeded-bugs")]
pub fn is_on(name: &'static str) -> bool {
    chosen() == Some(name)
}

/// Whether the bug `name` is turned on: never, in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn is_on(_name: &'static str) -> bool {
    false
}

/// The bug that is turned on, if one is. Panics when the variable names none that is known, so that a misspelt name
/// does not pass for a run in which nothing was found.
#[cfg(feature = "seeded-bugs")]
pub fn chosen() -> Option<&'static str> {
    static CHOSEN: std::sync::OnceLock<Option<&'static str>> = std::sync::OnceLock::new();
    *CHOSEN.get_or_init(|| {
        let wanted = std::env::var(VARIABLE).ok().filter(|wanted| !wanted.is_empty())?;
        let known = ALL.iter().copied().find(|known| *known == wanted);
        assert!(
            known.is_some(),
            "{VARIABLE}={wanted} is no seeded bug; there are {ALL:?}"
        );
        known
    })
}

/// The bug that is turned on: none, in this build.
#[cfg(not(feature = "seeded-bugs"))]
pub const fn chosen() -> Option<&'static str> {
    None
}
