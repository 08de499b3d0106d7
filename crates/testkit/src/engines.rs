//! Macros that make tests of functions that take an [`Engine`](crate::member::Engine).
//!
//! ```text
//! on_both_engines![a_member_is_replaced, #[ignore = "takes minutes"] all_are_replaced];
//!
//! fn a_member_is_replaced(engine: Engine) { ... }
//! ```
//!
//! This gives the tests `a_member_is_replaced::embedded` and `a_member_is_replaced::etcd`. A
//! function that no list names is reported as dead code.

/// Makes the tests `NAME::embedded` and `NAME::etcd` of each function.
#[macro_export]
macro_rules! on_both_engines {
    ($($(#[$attribute:meta])* $story:ident),+ $(,)?) => {$(
        mod $story {
            #[test]
            $(#[$attribute])*
            fn embedded() {
                super::$story($crate::member::Engine::Embedded);
            }

            #[test]
            $(#[$attribute])*
            fn etcd() {
                super::$story($crate::member::Engine::Etcd);
            }
        }
    )+};
}

/// As [`on_both_engines`], but only the release check runs `NAME::etcd`. This is for a slow story
/// about what a node does before it starts its engine.
#[macro_export]
macro_rules! on_embedded_and_seldom_on_etcd {
    ($($story:ident),+ $(,)?) => {$(
        mod $story {
            #[test]
            fn embedded() {
                super::$story($crate::member::Engine::Embedded);
            }

            #[test]
            #[ignore = "slow, so the release check runs it"]
            fn etcd() {
                super::$story($crate::member::Engine::Etcd);
            }
        }
    )+};
}

/// Makes the test `NAME::embedded` of each function.
#[macro_export]
macro_rules! on_embedded {
    ($($(#[$attribute:meta])* $story:ident),+ $(,)?) => {$(
        mod $story {
            #[test]
            $(#[$attribute])*
            fn embedded() {
                super::$story($crate::member::Engine::Embedded);
            }
        }
    )+};
}

/// Makes the test `NAME::etcd` of each function.
#[macro_export]
macro_rules! on_etcd {
    ($($(#[$attribute:meta])* $story:ident),+ $(,)?) => {$(
        mod $story {
            #[test]
            $(#[$attribute])*
            fn etcd() {
                super::$story($crate::member::Engine::Etcd);
            }
        }
    )+};
}
