//! Compiles only while every public path, signature and trait implementation of each earlier
//! release still exists.
#![cfg(target_os = "linux")]
#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!(env!(
    "AQUEDUCT_RELEASED_API",
    "run `.ci/full released_api`, which generates this file"
));
