//! The generated client of `proto/waystation/admin/v1`, for `waystation admin`, the console and the tests.

pub use generated::admin_client::AdminClient;

mod generated {
    tonic::include_proto!("waystation.admin.v1");
}
