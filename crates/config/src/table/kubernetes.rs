//! Definitions of the settings of a node in a StatefulSet of Kubernetes.

use std::path::PathBuf;
use std::time::Duration;

use super::kinds::seconds;
use crate::kind::Kind;
use crate::parse;
use crate::setting::Setting;

settings! {
    KUBERNETES;

    /// Settings of a node in a StatefulSet of Kubernetes.
    #[derive(Debug, Clone)]
    #[non_exhaustive]
    pub struct KubernetesConfig |values| {
        /// The files of the pod's service account; `None`: the node never asks Kubernetes.
        account_dir: Option<PathBuf> = values.optional(&KUBERNETES_ACCOUNT_DIR, parse::path)?,
    }

    KUBERNETES_ACCOUNT_DIR = Setting::new(
        "RELAY_KUBERNETES_ACCOUNT_DIR",
        Kind::Path,
        "Directory of a service account, with which a stopping node asks whether its StatefulSet was scaled down. The \
         node's id must be its pod's name",
    );
    KUBERNETES_EPHEMERAL => is_ephemeral: bool = Setting::new(
        "RELAY_KUBERNETES_EPHEMERAL",
        Kind::Boolean,
        "Whether the data directory ends with the pod. A stopping node then evacuates if Kubernetes does not answer",
    )
    .or("false");
    EVACUATION_TIMEOUT_SECS => evacuation_timeout: Duration = Setting::new(
        "RELAY_EVACUATION_TIMEOUT_SECS",
        seconds(1, 86_400),
        "How long a node that a scale-down removes keeps trying to evacuate",
    )
    .or("480");
}
