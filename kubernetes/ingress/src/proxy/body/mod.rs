//! Bodies on their way through the proxy. Both kinds are streamed, and charged to the client's account while they wait.

mod chunk;
mod request;
mod response;
mod stall;

pub use self::{
    request::{RequestBody, Upload, UploadFault},
    response::{Content, ResponseBody},
    stall::StallLimit,
};
