//! Odd configurations, manifests and indexes.

use serde_json::{Value, json};

use crate::case::{Case, Draft, TAG};

/// Returns a case whose configuration has these additional members.
fn members(name: &str, members: &str) -> Case {
    Case::new(name, |it| Draft {
        config: format!("{},{members}", it.config),
        ..it
    })
}

/// Returns a case with these defaults for containers.
fn config(name: &str, run: &str) -> Case {
    members(name, &format!(r#""config":{{{run}}}"#))
}

fn manifest(name: &str, change_manifest: fn(&mut Value)) -> Case {
    Case::new(name, |it| Draft {
        change_manifest,
        ..it
    })
}

/// Adds an image for a platform such as `linux/arm/v7`, or for none. Returns its entry for an index.
fn entry(case: &mut Case, platform: &str) -> Value {
    let unique = format!("{} {}", case.name, case.manifests.len());
    let mut entry = case.add_image(Draft::new(&unique));
    let keys = ["os", "architecture", "variant"].into_iter();
    for (key, value) in keys
        .zip(platform.split('/'))
        .filter(|_| !platform.is_empty())
    {
        entry["platform"][key] = value.into();
    }
    entry
}

pub(crate) fn index(name: &str, platforms: &[&str]) -> Case {
    let mut case = Case::empty(name);
    let entries: Vec<_> = platforms.iter().map(|it| entry(&mut case, it)).collect();
    case.add_index(&entries);
    case.tag(TAG)
}

fn nested_index(name: &str, platform: &str) -> Case {
    let mut case = Case::empty(name);
    let image = entry(&mut case, platform);
    let inner = case.add_index(&[image]);
    case.add_index(&[inner]);
    case.tag(TAG)
}

fn use_types_of_docker(manifest: &mut Value) {
    manifest["mediaType"] = "application/vnd.docker.distribution.manifest.v2+json".into();
    manifest["config"]["mediaType"] = "application/vnd.docker.container.image.v1+json".into();
    manifest["layers"][0]["mediaType"] = "application/vnd.docker.image.rootfs.diff.tar.gzip".into();
}

/// Gives the layer an address at which nothing listens.
pub(crate) fn add_urls(manifest: &mut Value) {
    let layer = &mut manifest["layers"][0];
    layer["mediaType"] = "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip".into();
    layer["urls"] = json!(["http://other.test:9/layer"]);
}

#[rustfmt::skip]
pub(crate) fn cases() -> Vec<Case> {
    let mut cases = vec![
        config("complete configuration", r#""User":"7:8","Env":["B=1","A"],"Entrypoint":["a"],"Cmd":["b"],"WorkingDir":"/work",
            "Volumes":{"/work":{},"/data":{}},"ExposedPorts":{"80/tcp":{}},"Labels":{"a":"b","A":"c"},"StopSignal":"SIGQUIT",
            "Healthcheck":{"Test":["CMD","c"],"Interval":5000000000,"Timeout":1000000000,"StartPeriod":2000000000,"Retries":2}"#),
        config("keys in lower case", r#""user":"1000","env":["A=b"],"cmd":["c"],"workingdir":"/work","healthcheck":{"test":["NONE"]}"#),
        members("outer keys in upper case", r#""CONFIG":{"USER":"1000"},"Architecture":"s390x""#),
        config("repeated keys", r#""user":"1","User":"2","USER":"3","user":null,"Labels":{"a":"1","a":"2"},"Labels":{"b":"3"}"#),
        members("repeated configuration", r#""config":{"User":"1"},"Config":{"Cmd":["c"]}"#),
        members("null as configuration", r#""config":null,"history":null,"created":null"#),
        config("null as values", r#""User":null,"Env":null,"Cmd":null,"Volumes":null,"Labels":null,"Healthcheck":null"#),
        config("null inside values", r#""Labels":{"a":null},"Cmd":["c",null],"Volumes":{"/work":null},"ExposedPorts":{"80":null}"#),
        config("null in a health check", r#""Healthcheck":{"Test":null,"Interval":null,"Retries":null}"#),
        config("health check without a test", r#""Healthcheck":{"Interval":5000000000}"#),
        config("negative numbers in a health check", r#""Healthcheck":{"Test":["NONE"],"Interval":-1,"Retries":-1}"#),
        config("command as a string", r#""Cmd":"a b","Entrypoint":"c""#),
        config("relative working directory", r#""WorkingDir":"work""#),
        config("unknown keys", r#""Unknown":[1e999,{"a":null}]"#),
        config("user as a number", r#""User":1000"#).refused(),
        config("volumes as a list", r#""Volumes":["/work"]"#).refused(),
        members("image for Windows", r#""os":"windows""#).refused(),
        members("image for another processor", r#""architecture":"s390x""#),
        members("more layers in the configuration", &format!(r#""rootfs":{{"diff_ids":["sha256:{0:064}","sha256:{0:064}"]}}"#, 0)).refused(),
        Case::new("image without layers", |it| Draft { layers: Vec::new(), ..it }),
        manifest("media types of Docker", use_types_of_docker),
        manifest("manifest without a media type", |it| drop(it.as_object_mut().unwrap().remove("mediaType"))),
        manifest("null in a manifest", |it| for key in ["annotations", "urls", "platform"] { it["layers"][0][key] = Value::Null }),
        manifest("manifest keys in upper case", |it| it["Layers"] = it.as_object_mut().unwrap().remove("layers").unwrap()),
        manifest("layer with a wrong size", |it| it["layers"][0]["size"] = 10.into()),
        manifest("configuration with a wrong size", |it| it["config"]["size"] = 10.into()),
        manifest("layer without a size", |it| drop(it["layers"][0].as_object_mut().unwrap().remove("size"))),
        manifest("configuration without a size", |it| drop(it["config"].as_object_mut().unwrap().remove("size"))),
        manifest("layer with an unknown media type", |it| it["layers"][0]["mediaType"] = "text/plain".into()).refused().on_new_engines(),
        manifest("configuration with an unknown media type", |it| it["config"]["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into()).refused().on_new_engines(),
        manifest("layer with urls", add_urls),
        index("index without entries", &[]).refused(),
        index("index for other platforms", &["linux/s390x", "windows/amd64", "unknown/unknown"]).refused(),
        index("entry without a platform beside an attestation", &["unknown/unknown", ""]).on_new_engines(),
        index("entry with an empty platform", &["/"]).on_new_engines(),
        index("entry without a platform before one with", &["", "linux/amd64", "linux/arm64"]),
        index("two entries for a platform", &["linux/amd64", "linux/amd64", "linux/arm64", "linux/arm64"]),
        index("other names of processors", &["Linux/x86_64", "Linux/aarch64"]).on_new_engines(),
        index("first variant only", &["linux/amd64/v1", "linux/arm64/v8"]),
        index("32 bits only", &["linux/386", "linux/arm/v7"]).on_new_engines(),
        index("32 bits first", &["linux/386", "linux/arm/v7", "linux/amd64", "linux/arm64"]),
        index("future variant only", &["linux/amd64/v9", "linux/arm64/v12"]).refused(),
        nested_index("nested index", "").on_new_engines(),
        nested_index("nested index for another platform", "linux/s390x").refused().on_new_engines(),
    ];
    if cfg!(target_arch = "x86_64") {
        cases.extend([
            index("second variant only", &["linux/amd64/v2"]).on_new_engines(),
            index("all variants", &["linux/amd64", "linux/amd64/v2", "linux/amd64/v4", "linux/amd64/v3"]).on_new_engines(),
        ]);
    }
    cases
}
