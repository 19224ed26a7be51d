//! Target `certificate`: the certificates that an unknown client sends.
//!
//! An input that begins like DER is the client's certificate. A changed certificate has no valid
//! signature, so any other input is a list of extensions, with which the target signs a root, an
//! intermediate CA and a leaf. An extension has these bytes:
//!
//! | bytes | |
//! |---|---|
//! | 1 | the certificate, from the root on, in the low two bits. The next bit makes the extension critical |
//! | 1 | the last number of its identifier, `2.5.29.N` |
//! | 1 | the length of its value, which follows |

use rcgen::{Certificate, CertificateParams, CustomExtension, DnType, Issuer, KeyPair};

use super::FuzzOutcome;
use super::target::FuzzTarget;

const SEQUENCE: u8 = 0x30;

/// Extensions by certificate and identifier.
const AUTHORITIES: &[(u8, u8, &[u8])] =
    &[(4, 19, b"\x30\x06\x01\x01\xff\x02\x01\x01"), (5, 19, b"\x30\x03\x01\x01\xff")];
const NAMES: &[(u8, u8, &[u8])] = &[
    (
        0,
        30,
        b"\x30\x27\xa0\x17\x30\x03\x82\x01b\x30\x03\x81\x01b\x30\x05\x86\x03a.b\x30\x04\x82\x02.c\
              \xa1\x0c\x30\x0a\x87\x08\x0a\0\0\0\xff\0\0\0",
    ),
    (2, 17, b"\x30\x1b\x82\x03*.b\x81\x03a@b\x86\x09x://a.b:1\x87\x04\x7f\0\0\x01"),
];
const USAGES: &[(u8, u8, &[u8])] = &[
    (1, 15, b"\x03\x02\x01\x06"),
    (1, 14, b"\x04\x01\x07"),
    (2, 35, b"\x30\x03\x80\x01\x07"),
    (2, 37, b"\x30\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02"),
];
const POLICIES: &[(u8, u8, &[u8])] = &[
    (1, 32, b"\x30\x06\x30\x04\x06\x02\x2a\x03"),
    (1, 33, b"\x30\x0a\x30\x08\x06\x02\x2a\x03\x06\x02\x2a\x04"),
    (1, 36, b"\x30\x06\x80\x01\x00\x81\x01\x01"),
    (1, 54, b"\x02\x01\x00"),
    (2, 32, b"\x30\x06\x30\x04\x06\x02\x2a\x04"),
];

pub struct CertificateTarget {
    /// Of the root, the intermediate CA and the leaf.
    keys: [KeyPair; 3],
}

impl CertificateTarget {
    /// The keys are fixed and of Ed25519, whose signatures need no random numbers. So a finding can
    /// be reproduced.
    pub fn new() -> Self {
        let key = |seed: u8| {
            let head = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
            KeyPair::try_from([&head[..], &[seed; 32]].concat()).expect("a key in PKCS#8")
        };
        Self { keys: [1, 2, 3].map(key) }
    }

    /// Signs the chain with the extensions in `input`, from the root on.
    fn chain(&self, mut input: &[u8]) -> [Certificate; 3] {
        let mut all = ["root", "intermediate", "leaf"].map(|name| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params
        });
        while let [place, number, length, rest @ ..] = input {
            let (value, rest) = rest.split_at(rest.len().min((*length).into()));
            let mut extension =
                CustomExtension::from_oid_content(&[2, 5, 29, (*number).into()], value.to_vec());
            extension.set_criticality(place & 4 != 0);
            all[usize::from(place & 3).min(2)].custom_extensions.push(extension);
            input = rest;
        }
        [0_usize, 1, 2].map(|own| {
            let above = own.saturating_sub(1);
            let issuer = Issuer::from_params(&all[above], &self.keys[above]);
            all[own].signed_by(&self.keys[own], &issuer).expect("any value can be signed")
        })
    }
}

fn encode(extensions: &[(u8, u8, &[u8])]) -> Vec<u8> {
    let one = |(place, number, value): &(u8, u8, &[u8])| {
        [&[*place, *number, value.len() as u8], *value].concat()
    };
    AUTHORITIES.iter().chain(extensions).flat_map(one).collect()
}

impl FuzzTarget for CertificateTarget {
    fn name(&self) -> &'static str {
        "certificate"
    }

    fn about(&self) -> &'static str {
        "a client's certificate, or the extensions of a chain of three"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let lists = [NAMES, USAGES, POLICIES].map(encode);
        let leaves = lists.iter().map(|list| self.chain(list)[2].der().to_vec());
        leaves.chain(lists.clone()).collect()
    }

    fn bytes_max(&self) -> usize {
        2 << 10
    }

    fn run(&self, input: &[u8]) -> FuzzOutcome {
        let is_der = input.first() == Some(&SEQUENCE);
        let chain = self.chain(&if is_der { encode(&[]) } else { input.to_vec() });
        let [root, intermediate, leaf] = chain.map(|it| it.der().clone());
        let leaf = if is_der { input.to_vec().into() } else { leaf };
        let checked = urd_client::tls::check_client(&leaf, &[intermediate], &[root]);
        let mut outcome = FuzzOutcome::default();
        match &checked {
            Ok(names) => assert_eq!(names.common_name, "leaf", "only the signed name is accepted"),
            Err(error) => outcome.text(error),
        }
        outcome.add_word(if is_der { "der" } else { "extensions" });
        outcome
    }
}
