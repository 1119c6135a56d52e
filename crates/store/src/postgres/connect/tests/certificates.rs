//! Certificates as operators make them, also those of X.509 v1.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair, SigningKey,
};

/// A certificate and its key, in PEM.
pub struct Certified {
    pub certificate: String,
    pub key: String,
}

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate without extensions, unless it has alternative names.
pub fn params(common_name: &str, alternatives: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(alternatives.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn of_authority(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl Authority {
    /// A self-signed authority, as `openssl req -x509` makes it.
    pub fn new(params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self(CertifiedIssuer::self_signed(of_authority(params), key).unwrap())
    }

    pub fn intermediate(&self) -> Self {
        let params = of_authority(params("intermediate", &[]));
        Self(CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &self.0).unwrap())
    }

    pub fn itself(&self) -> Certified {
        Certified { certificate: self.0.pem(), key: self.0.key().serialize_pem() }
    }

    pub fn issue(&self, params: &CertificateParams) -> Certified {
        let key = KeyPair::generate().unwrap();
        Certified { certificate: params.signed_by(&key, &self.0).unwrap().pem(), key: key.serialize_pem() }
    }

    /// Issues a certificate as `openssl x509 -req` does before OpenSSL 3.2: without a version and extensions.
    pub fn issue_v1(&self, params: &CertificateParams) -> Certified {
        const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
        const ECDSA_WITH_SHA_256: &[u8] = &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
        let key = KeyPair::generate().unwrap();
        let v3 = params.signed_by(&key, &self.0).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(v3.der()).unwrap();
        let fields = parsed.tbs_certificate.as_ref();
        let signed = der(0x30, &fields[memchr::memmem::find(fields, VERSION_3).unwrap() + VERSION_3.len()..]);
        let signature = der(3, &[&[0], self.0.key().sign(&signed).unwrap().as_slice()].concat());
        let whole = STANDARD.encode(der(0x30, &[&signed, ECDSA_WITH_SHA_256, &signature].concat()));
        let lines: Vec<_> = whole.as_bytes().chunks(64).map(|line| str::from_utf8(line).unwrap()).collect();
        let certificate = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
        Certified { certificate, key: key.serialize_pem() }
    }
}

/// Has `openssl req -x509` make a certificate for `db.test`, with signatures that rcgen does not offer.
pub fn by_openssl(arguments: &str) -> Certified {
    let mut openssl = std::process::Command::new("openssl");
    openssl.args("req -x509 -nodes -keyout - -subj /CN=db.test".split(' ')).args(arguments.split(' '));
    let output = openssl.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut key = String::from_utf8(output.stdout).unwrap();
    Certified { certificate: key.split_off(key.find("-----BEGIN CERTIFICATE").unwrap()), key }
}

/// Encodes a value with its tag and length (X.690, section 8.1).
fn der(tag: u8, value: &[u8]) -> Vec<u8> {
    let head = match u16::try_from(value.len()).unwrap().to_be_bytes() {
        [0, short @ ..0x80] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&head, value].concat()
}
