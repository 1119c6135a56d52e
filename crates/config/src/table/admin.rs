//! Definitions of the settings of the admin port and of backups.

use crate::kind::Kind;
use crate::setting::Setting;

settings! {
    ADMIN;

    ADMIN_ADDR = Setting::new(
        "RELAY_ADMIN_ADDR",
        Kind::Address,
        "Address of the admin port (gRPC). Any address other than loopback requires a token or client certificates",
    )
    .or("127.0.0.1:9091");
    ADMIN_TOKEN_FILE = Setting::new(
        "RELAY_ADMIN_TOKEN_FILE",
        Kind::Path,
        "File with an operator's bearer token for the admin port, at least 16 characters long",
    );
    ADMIN_SECONDARY_TOKEN_FILE = Setting::new(
        "RELAY_ADMIN_SECONDARY_TOKEN_FILE",
        Kind::Path,
        "File with a second admin token to accept during a rotation. The file may be empty",
    );
    ADMIN_ROLES_FILE = Setting::new(
        "RELAY_ADMIN_ROLES_FILE",
        Kind::Path,
        "File with a line `ROLE token NAME TOKEN` or `ROLE certificate NAME` for each reader and operator",
    );
    ADMIN_TLS_CERT = Setting::new(
        "RELAY_ADMIN_TLS_CERT",
        Kind::Path,
        "PEM file with the certificate of the admin port. If unset, the port does not use TLS",
    );
    ADMIN_TLS_KEY =
        Setting::new("RELAY_ADMIN_TLS_KEY", Kind::Path, "Private key of the admin port's certificate, in PEM");
    ADMIN_TLS_CA = Setting::new(
        "RELAY_ADMIN_TLS_CA",
        Kind::Path,
        "PEM file with the CAs that issue client certificates for the admin port. If unset, clients need no \
         certificate",
    );
    BACKUP_DIR = Setting::new(
        "RELAY_BACKUP_DIR",
        Kind::Path,
        "Directory for backups, ideally on the same disk as the data directory. Defaults to backups/ in the data \
         directory",
    );
}
