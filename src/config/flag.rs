//! Type and meaning of a flag. All flags are in `table`.

use urd_settings::values;

use super::gates;
use crate::log::Level;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlagKind {
    /// `--flag` means `--flag=true`.
    Bool,
    Unsigned,
    Integer,
    /// A plain number, such as `100`.
    Milliseconds,
    Duration,
    /// A duration that may begin with days, such as `7d`.
    Days,
    Text,
    /// Comma-separated texts.
    List,
    /// Comma-separated URLs.
    Urls,
    Choice(&'static [&'static str]),
    /// A comma-separated list of these words.
    Choices(&'static [&'static str]),
    /// A log level, in upper or lower case.
    Level,
    /// A list of feature gates, such as `A=true,B=false`.
    Gates,
    /// The flag takes any text, or no value.
    Ignored,
}

impl FlagKind {
    /// Checks the syntax of a flag's value, and returns the value, with a boolean spelled as `true`
    /// or `false`.
    pub(super) fn check_syntax(self, value: &str) -> Result<String, String> {
        match self {
            FlagKind::Bool => return values::boolean(value).map(|value| value.to_string()),
            FlagKind::Unsigned => drop(values::unsigned(value)?),
            FlagKind::Integer => drop(values::integer(value)?),
            FlagKind::Milliseconds => drop(values::milliseconds(value)?),
            FlagKind::Duration => drop(values::nanoseconds(value)?),
            FlagKind::Days => drop(values::duration_with_days(value)?),
            FlagKind::Urls => drop(values::urls(value)?),
            FlagKind::Level => drop(value.parse::<Level>()?),
            FlagKind::Gates => drop(gates::parse(value)?),
            FlagKind::Text | FlagKind::List | FlagKind::Ignored => {}
            FlagKind::Choice(choices) if choices.contains(&value) => {}
            FlagKind::Choice(choices) => {
                // Some flags also accept an empty value, which is not listed.
                let words: Vec<&str> =
                    choices.iter().copied().filter(|it| !it.is_empty()).collect();
                return Err(format!("invalid value; must be one of {}", words.join(", ")));
            }
            FlagKind::Choices(choices) => {
                if let Some(invalid_item) = value.split(',').find(|item| !choices.contains(item)) {
                    let listed_choices = choices.join(", ");
                    return Err(format!(
                        "invalid value {invalid_item:?}; must be one of {listed_choices}"
                    ));
                }
            }
        }
        Ok(value.to_owned())
    }

    /// Whether a value must follow an equals sign. After `--flag` the next argument is then not its
    /// value.
    pub(super) fn needs_equals_sign(self) -> bool {
        matches!(self, FlagKind::Bool | FlagKind::Ignored)
    }
}

/// The sections of `--help`, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HelpSection {
    Member,
    Clustering,
    Discovery,
    Tls,
    Auth,
    Migration,
    Logging,
    Placement,
}

impl HelpSection {
    pub(super) const ALL: [HelpSection; 8] = [
        HelpSection::Member,
        HelpSection::Clustering,
        HelpSection::Discovery,
        HelpSection::Tls,
        HelpSection::Auth,
        HelpSection::Migration,
        HelpSection::Logging,
        HelpSection::Placement,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            HelpSection::Member => "Member",
            HelpSection::Clustering => "Clustering",
            HelpSection::Discovery => "Discovery of the other members at the first start",
            HelpSection::Tls => "TLS",
            HelpSection::Auth => "Authentication",
            HelpSection::Migration => "Migration from a running etcd (not in etcd)",
            HelpSection::Logging => "Logging",
            HelpSection::Placement => "Placement on CPUs (not in etcd)",
        }
    }
}

/// How Urd treats a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    Used {
        section: HelpSection,
        help: &'static str,
    },
    /// A flag of etcd 3.7 that has no effect in Urd.
    NoEffect {
        why: &'static str,
    },
    /// A flag of earlier versions of etcd that has no effect in Urd.
    Removed {
        why: &'static str,
    },
    /// An old name of a flag. Its value is moved to the current name.
    Renamed {
        to: &'static str,
    },
    /// An old flag that a feature gate has replaced. The flag sets the gate.
    ReplacedByGate {
        gate: &'static str,
    },
    /// Setting the flag is an error, because ignoring it would cost security or data.
    Refused {
        why: &'static str,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: FlagKind,
    /// The default, which is parsed like a value that the user has set.
    pub(super) default: &'static str,
    pub(super) support: Support,
    /// Values of an unsupported flag that give no warning or error, because they describe what Urd
    /// does anyway.
    pub(super) values_without_warning: &'static [&'static str],
}

impl Flag {
    /// The environment variable that sets this flag.
    pub(super) fn variable_name(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    pub(super) fn is_removed_from_etcd(&self) -> bool {
        use Support::{Removed, Renamed, ReplacedByGate};
        matches!(self.support, Removed { .. } | Renamed { .. } | ReplacedByGate { .. })
    }

    /// Exempts these values from the warning or error for an unsupported flag.
    pub(super) const fn unless(self, values_without_warning: &'static [&'static str]) -> Flag {
        Flag { values_without_warning, ..self }
    }
}
