//! `--auth-token` with etcd's forms: `simple`, and
//! `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use urd_settings::values;

/// The costs that bcrypt accepts.
pub(crate) const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
/// etcd's default.
pub const BCRYPT_COST_DEFAULT: u32 = 10;
/// Lifetime of a JWT if `--auth-token` has no `ttl`, as in etcd.
const JWT_TTL_DEFAULT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthOptions {
    pub tokens: TokenOptions,
    pub bcrypt_cost: u32,
    /// `--initial-root-password-file`: the password with which the member enables authentication if
    /// it is disabled.
    pub root_password_file: Option<PathBuf>,
}

/// The kind of auth token that a login returns, with its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenOptions {
    /// An empty `--auth-token`: the member issues no auth tokens.
    None,
    /// `--auth-token=simple`: opaque tokens that expire when they are not used.
    Simple {
        /// `--auth-token-ttl`: how long a simple token stays valid after its last use.
        ttl: Duration,
    },
    /// `--auth-token=jwt,...`: signed JSON Web Tokens.
    Jwt(JwtOptions),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    pub algorithm: Algorithm,
    /// `pub-key`, which is enough to verify tokens.
    pub public_key: Option<PathBuf>,
    /// `priv-key`, which is needed to sign them.
    pub private_key: Option<PathBuf>,
    /// How long a token is valid after it is signed.
    pub ttl: Duration,
    /// As in etcd, unknown settings are ignored with a warning.
    pub unknown: Vec<String>,
}

macro_rules! algorithms {
    ($($name:ident $text:literal)+) => {
        /// An algorithm of RFC 7518 that signs tokens.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Algorithm {
            $(#[doc = concat!("`", $text, "`")] $name,)+
        }

        impl Algorithm {
            /// All signing algorithms that etcd accepts.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// The algorithm's name in the field `alg` of a JWT's header, such as `RS256`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

algorithms! {
    Hs256 "HS256"
    Hs384 "HS384"
    Hs512 "HS512"
    Rs256 "RS256"
    Rs384 "RS384"
    Rs512 "RS512"
    Ps256 "PS256"
    Ps384 "PS384"
    Ps512 "PS512"
    Es256 "ES256"
    Es384 "ES384"
    Es512 "ES512"
    EdDsa "EdDSA"
}

impl TokenOptions {
    /// Reads the value of `--auth-token`. `simple_ttl` is `--auth-token-ttl`.
    pub(crate) fn parse(text: &str, simple_ttl: Duration) -> Result<Self, String> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut settings: Vec<(&str, &str)> = Vec::new();
        for part in parts {
            let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
            let (name, value) =
                pair.ok_or_else(|| format!("{part:?} must have the form name=value, with one ="))?;
            if settings.iter().any(|(earlier_name, _)| *earlier_name == name) {
                return Err(format!("{name} is given twice"));
            }
            settings.push((name, value));
        }
        match kind {
            "" => Ok(Self::None),
            "simple" => Ok(Self::Simple { ttl: simple_ttl }),
            "jwt" => JwtOptions::parse(&settings).map(Self::Jwt),
            other => {
                Err(format!("unknown kind of token {other:?}; the choices are simple and jwt"))
            }
        }
    }
}

impl JwtOptions {
    fn parse(settings: &[(&str, &str)]) -> Result<Self, String> {
        // As in etcd, an empty value such as `ttl=` counts as missing.
        let value_of = |name: &str| {
            let found = settings.iter().find(|(given_name, _)| *given_name == name);
            found.map(|(_, value)| *value).filter(|value| !value.is_empty())
        };
        let method = value_of("sign-method").unwrap_or_default();
        let algorithm = Algorithm::ALL.iter().find(|algorithm| algorithm.name() == method);
        let Some(&algorithm) = algorithm else {
            let names: Vec<&str> =
                Algorithm::ALL.iter().map(|algorithm| algorithm.name()).collect();
            return Err(format!(
                "sign-method={method} is not a signature algorithm; the choices are {}",
                names.join(", ")
            ));
        };
        let ttl = match value_of("ttl") {
            Some(text) => {
                values::duration(text).map_err(|reason| format!("ttl={text}: {reason}"))?
            }
            None => JWT_TTL_DEFAULT,
        };
        let known_names = ["sign-method", "pub-key", "priv-key", "ttl"];
        let unknown = settings.iter().filter(|(name, _)| !known_names.contains(name));
        Ok(Self {
            algorithm,
            public_key: value_of("pub-key").map(PathBuf::from),
            private_key: value_of("priv-key").map(PathBuf::from),
            ttl,
            unknown: unknown.map(|(name, _)| (*name).to_owned()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<TokenOptions, String> {
        TokenOptions::parse(text, Duration::from_secs(7))
    }

    #[test]
    fn reads_the_forms_of_etcd() {
        assert_eq!(parse(""), Ok(TokenOptions::None));
        let simple = TokenOptions::Simple { ttl: Duration::from_secs(7) };
        assert_eq!(parse("simple"), Ok(simple.clone()));
        assert_eq!(parse("simple,a=b"), Ok(simple));
        let jwt = JwtOptions {
            algorithm: Algorithm::Es512,
            public_key: Some("/a/b".into()),
            private_key: None,
            ttl: Duration::from_secs(600),
            unknown: vec!["x".to_owned()],
        };
        let text = "jwt,pub-key=/a/b,priv-key=,x=y,sign-method=ES512,ttl=10m";
        assert_eq!(parse(text), Ok(TokenOptions::Jwt(jwt)));
        let Ok(TokenOptions::Jwt(jwt)) = parse("jwt,sign-method=EdDSA") else { panic!() };
        assert_eq!(jwt.ttl, JWT_TTL_DEFAULT);
    }

    #[test]
    fn errors_name_the_setting() {
        for (text, part) in [
            ("Simple", "unknown kind of token"),
            ("jwt", "sign-method="),
            ("jwt,sign-method=none", "the choices are HS256"),
            ("jwt,sign-method=RS256,ttl=x", "ttl=x: "),
            ("jwt,sign-method", "must have the form name=value"),
            ("jwt,a=b=c", "must have the form name=value"),
            ("simple,a=b,a=c", "a is given twice"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
