//! Starts the routes, which forward feed records to the configured destinations.

use std::sync::Arc;

use cluster::Cluster;
use node_backend::KeyWrapping;
use node_config::control::Control;
use node_images::ImageServer;
use node_routes::{Routes, RoutesConfig};

pub fn start(control: &Control, cluster: &Cluster, images: Arc<ImageServer>) -> Arc<Routes> {
    let config = RoutesConfig {
        cluster_id: control.start().cluster.id.clone(),
        backend: Arc::new(KeyWrapping(cluster.clone())),
        links: Arc::new(move |image, until| images.link_from_config(image, until)),
    };
    let routes = Arc::new(Routes::start(cluster, config));
    let reloaded = routes.clone();
    control.on_reload(move |config| reloaded.set(&config.destinations));
    routes
}
