//! The feature gates: `etcd_server_feature_enabled`.

use super::page::MetricsPage;

/// A feature gate: its name, its stage in etcd, and whether this member behaves as if it is on.
pub type ShownFeatureGate = (&'static str, &'static str, bool);

pub(super) fn render(page: &mut MetricsPage, features: &[ShownFeatureGate]) {
    page.begin_metric(
        "etcd_server_feature_enabled",
        "Whether this member behaves as if a feature gate is on.",
        "gauge",
    );
    for (name, stage, is_on) in features {
        page.series(&[("name", name), ("stage", stage)], u8::from(*is_on));
    }
}
