//! The SDK's cache, and requests during a shutdown. The slower tests of change streams are in `end_to_end/streams/`.

mod cache;
mod shutdown;
