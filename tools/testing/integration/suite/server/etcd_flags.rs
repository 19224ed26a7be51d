//! Flags and variables from unit files, images and clusters of etcd. A member must start with them,
//! and log which ones have no effect.

use crate::harness::grpc::put_request;
use crate::harness::{Client, Launch, Program, SettingsForm, assert_logged, only_urd};

#[tokio::test]
async fn common_settings_of_unit_files_and_clusters_are_accepted() {
    if only_urd("its limits and texts are its own") {
        return;
    }
    let launch = Launch::new(Program::Subject)
        .form(SettingsForm::Environment)
        // Flags of etcd 0.4, and flags of 3.5 with new names since.
        .argument("-snapshot=true")
        .argument("-force")
        .argument("-max-retry-attempts=10")
        .argument("--experimental-watch-progress-notify-interval=5s")
        .argument("--experimental-initial-corrupt-check=true")
        // A limit above Urd's maximum.
        .argument("--max-request-bytes=33554432")
        .argument("--quota-backend-bytes=8_589_934_592")
        // Kubernetes sets the first ones if a service is named etcd. Images set the last two.
        .environment("ETCD_PORT", "tcp://10.96.0.12:2379")
        .environment("ETCD_SERVICE_HOST", "10.96.0.12")
        .environment("ETCD_PORT_2379_TCP_ADDR", "10.96.0.12")
        .environment("ETCD_ON_K8S", "yes")
        .environment("ETCD_PROXY", "off");
    let server = launch.start();
    for text in [
        "--max-request-bytes=33554432 is above the maximum of 16777216",
        "--snapshot was removed from etcd and has no effect",
        "--experimental-watch-progress-notify-interval is now called --watch-progress-notify-interval",
        "unrecognized environment variable ETCD_SERVICE_HOST",
    ] {
        assert_logged(text, || server.log());
    }
    let mut client = Client::connect(&server.endpoint()).await;
    let request = put_request("large", &vec![b'x'; 10_000_000]);
    client.put(request).await.expect("the limit is raised as far as it can be");
}
