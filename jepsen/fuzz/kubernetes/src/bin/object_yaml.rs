//! Objects in YAML.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rudder_fuzz::object(bytes, schema::Encoding::Yaml));
