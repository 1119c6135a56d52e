//! Definitions of the settings of the TLS port, and of its certificates.

use super::kinds::choice;
use crate::kind::Kind;
use crate::setting::Setting;

settings! {
    TLS;

    TLS_DOMAINS = Setting::new(
        "RELAY_TLS_DOMAINS",
        Kind::Domains,
        "Domains to get certificates for by ACME. Setting this opens the TLS port and accepts the CA's terms of \
         service",
    );
    TLS_CERT = Setting::new(
        "RELAY_TLS_CERT",
        Kind::Path,
        "PEM file with your own certificate chain, to use instead of ACME. Setting this opens the TLS port",
    );
    TLS_KEY = Setting::new("RELAY_TLS_KEY", Kind::Path, "Private key of the TLS port's certificate, in PEM");
    TLS_LISTEN_ADDR = Setting::new(
        "RELAY_TLS_LISTEN_ADDR",
        Kind::Address,
        "Address of the TLS port, which serves all protocols. Defaults to port 443 on all interfaces once TLS is \
         configured",
    );
    TLS_PUBLIC_ADDR = Setting::new(
        "RELAY_TLS_PUBLIC_ADDR",
        Kind::HostAndPort,
        "Address of the TLS port as announced to TURN clients and libp2p peers. Defaults to the certificate's first \
         name and the listening port",
    );
    ACME_DIRECTORY = Setting::new(
        "RELAY_ACME_DIRECTORY",
        Kind::Url,
        "Directory URL of the ACME certificate authority",
    )
    .or("https://acme-v02.api.letsencrypt.org/directory");
    ACME_EMAIL = Setting::new("RELAY_ACME_EMAIL", Kind::Email, "Email address at which the CA can contact you");
    ACME_CHALLENGE = Setting::new(
        "RELAY_ACME_CHALLENGE",
        choice(&["auto", "tls-alpn-01", "http-01"]),
        "How the CA validates a domain: tls-alpn-01 uses port 443, http-01 needs port 80 forwarded to the client port, \
         and auto tries both",
    )
    .or("auto");
    ACME_EAB_ID = Setting::new(
        "RELAY_ACME_EAB_ID",
        Kind::Name,
        "Key id of the external account binding, for authorities that ask for one",
    );
    ACME_EAB_KEY =
        Setting::new("RELAY_ACME_EAB_KEY", Kind::Token, "HMAC key of the external account binding, in base64url");
    ACME_EAB_KEY_FILE =
        Setting::new("RELAY_ACME_EAB_KEY_FILE", Kind::Path, "File with the key of the external account binding");
}
