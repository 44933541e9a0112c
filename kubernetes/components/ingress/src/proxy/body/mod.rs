//! Bodies on their way through the proxy. They are streamed unless a route buffers a request's in the `spool`, and
//! charged to the client's account while they wait.

mod chunk;
mod gzip;
mod request;
mod response;
mod spool;
mod stall;

pub use self::{
    request::{RequestBody, Upload, UploadFault},
    response::{Content, ResponseBody, compress},
    spool::Spool,
    stall::StallLimit,
};
