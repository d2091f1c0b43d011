//! Compiles only while every public path, signature and trait implementation of release 0.1.0
//! still exists.
#![cfg(target_os = "linux")]
#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!("api.rs.in");
