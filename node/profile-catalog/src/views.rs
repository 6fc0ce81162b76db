//! The API's views of profiles. The CLI builds the same ones for a file or a built-in profile, without a cluster.

use node_api::profiles::{ProfileTestView, ProfileView};
use node_profiles::Profile;

pub fn built_in(name: &str) -> Option<ProfileView> {
    let profile = node_profiles::built_in(name)?;
    Some(ProfileView {
        built_in: true,
        ..describe(name, profile)
    })
}

/// Without the time and the author of the last change.
pub fn describe(name: &str, profile: &Profile) -> ProfileView {
    ProfileView {
        name: name.to_owned(),
        description: profile.description().to_owned(),
        source: Some(profile.source().to_owned()),
        ..ProfileView::default()
    }
}

pub fn test(profile: &Profile, topic: &str, payload: &[u8]) -> ProfileTestView {
    let explanation = profile.explain(topic, payload);
    ProfileTestView {
        entry: explanation.entry,
        line: explanation.line,
        pattern: explanation.pattern,
        to: explanation.to,
        variables: explanation.variables,
        child: explanation.child,
        stream: explanation.stream,
        time: explanation.time,
        message_id: explanation.message_id,
        patch: explanation.patch,
        online: explanation.online,
        rid: explanation.rid,
        status: explanation.status,
        reply_topic: explanation.reply_topic,
        problem: explanation.problem,
    }
}
