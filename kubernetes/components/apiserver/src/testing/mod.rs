//! Test doubles.

mod fake_view;
mod mock_server;

pub use self::{fake_view::FakeView, mock_server::MockServer};
