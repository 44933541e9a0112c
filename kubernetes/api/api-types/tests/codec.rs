//! The generated types against the tables of `schema`.

use api_types::{
    ApiObject, Decoder, Json, Time,
    core::{Pod, RestartPolicy, Secret},
    *,
};
use schema::{Shape, Type};
use serde_json::{Value, json};

/// A document with every field of the type, and with a field that no type knows in each struct.
fn filled(type_: &Type) -> Value {
    let fields = type_.fields.iter().filter(|field| field.name != "managedFields");
    let mut document: Value = fields.map(|field| (field.name.to_string(), sample(&field.shape))).collect();
    document["fromANewerServer"] = json!({"a": [i64::MAX, "\"é\n", null]});
    document
}

fn sample(shape: &Shape) -> Value {
    match shape {
        // This is also a value that no enum knows.
        Shape::String | Shape::IntOrString => json!("\"é\\\n"),
        Shape::Bytes => json!("AAH/"),
        Shape::Bool => json!(true),
        Shape::Int32 => json!(i32::MIN),
        Shape::Int64 => json!(i64::MAX),
        // The API server keeps this spelling, although it formats the amount as 1500m.
        Shape::Quantity => json!("1.500"),
        Shape::Time => json!("2026-01-02T03:04:05Z"),
        Shape::MicroTime => json!("2026-01-02T03:04:05.000006Z"),
        Shape::Any => json!({"b": [true]}),
        Shape::Strings => json!(["a"]),
        Shape::List(list) => json!([sample(&list.items), sample(&list.items)]),
        Shape::Map(map) => json!({"a": sample(&map.values), "b/c": sample(&map.values)}),
        Shape::Struct(type_) => filled(type_),
        other => panic!("no sample for {other:?}"),
    }
}

fn check_round_trip<K: ApiObject + Default + PartialEq>() {
    let empty = K::default();
    let api_version = empty.api_version();
    let kind = empty.kind();
    let package = if api_version.contains('/') { api_version.to_owned() } else { format!("core/{api_version}") };
    let type_ = schema::builtin(&format!("{package}.{kind}")).unwrap();
    let mut document = filled(&type_);
    (document["apiVersion"], document["kind"]) = (api_version.into(), kind.into());

    let object = K::from_json(&document).unwrap();
    assert_eq!(object.to_json(), document, "{kind}");
    let mut decoder = Decoder::default();
    let shared: [K; 2] = std::array::from_fn(|_| decoder.decode(document.to_string().as_bytes()).unwrap());
    assert!(shared.iter().all(|shared| *shared == object && shared.to_json() == document), "{kind}");

    // The API server's encoder writes the same zero values.
    let encoded = schema::encode_json(&json!({"apiVersion": api_version, "kind": kind}), &type_);
    let expected: Value = serde_json::from_slice(&encoded).unwrap();
    assert_eq!(empty.to_json(), expected, "{kind}");
}

#[test]
fn no_kind_loses_a_field_in_a_round_trip() {
    macro_rules! check {
        ($($module:ident { $($kind:ident)* })*) => { $($(check_round_trip::<$module::$kind>();)*)* };
    }
    check! {
        admissionregistration { ValidatingAdmissionPolicy }
        apiregistration { APIService }
        apps { ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet }
        authentication { TokenRequest TokenReview }
        authorization { SubjectAccessReview }
        autoscaling { HorizontalPodAutoscaler }
        autoscaling_v1 { Scale }
        batch { CronJob Job }
        certificates { CertificateSigningRequest ClusterTrustBundle PodCertificateRequest }
        coordination { Lease }
        core {
            Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume PersistentVolumeClaim Pod
            PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount
        }
        discovery { EndpointSlice }
        events { Event }
        networking { IPAddress NetworkPolicy ServiceCIDR }
        node { RuntimeClass }
        policy { Eviction PodDisruptionBudget }
        rbac { ClusterRole ClusterRoleBinding Role RoleBinding }
        resource { DeviceTaintRule }
        scheduling { PriorityClass }
        storage { CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass }
        storagemigration { StorageVersionMigration }
    }
}

fn replica(name: &str) -> Vec<u8> {
    let container = json!({"name": "app", "image": "app:1", "env": [{"name": "A", "value": "1"}]});
    let metadata = json!({"name": name, "labels": {"app": "web"}, "managedFields": [{"manager": "m"}]});
    json!({"metadata": metadata, "spec": {"containers": [container], "restartPolicy": "Always"}}).to_string().into()
}

#[test]
fn replicas_share_their_subtrees_until_one_is_changed() {
    let mut decoder = Decoder::default();
    let [first, mut second]: [Pod; 2] = ["a", "b"].map(|name| decoder.decode(&replica(name)).unwrap());
    assert!(first.spec.containers.ptr_eq(&second.spec.containers));
    assert_eq!(first.label("app").unwrap().as_ptr(), second.label("app").unwrap().as_ptr());
    assert_eq!(first.spec.restart_policy, RestartPolicy::Always);
    assert!(first.metadata.unknown_fields.is_empty(), "managedFields are dropped");

    second.spec.containers[0].image = "app:2".into();
    second.metadata.labels.insert("app", "other");
    assert_eq!((first.spec.containers[0].image.as_str(), first.label("app")), ("app:1", Some("web")));
    assert!(first.spec.containers[0].env.ptr_eq(&second.spec.containers[0].env));
}

#[test]
fn errors_name_the_field() {
    let error = |json: &str| Pod::from_slice(json.as_bytes()).unwrap_err().to_string();
    let limits = r#"{"spec":{"containers":[{},{"resources":{"limits":{"cpu":"much"}}}]}}"#;
    assert_eq!(error(limits), "spec.containers[1].resources.limits[cpu]: not a valid quantity");
    assert_eq!(error(r#"{"spec":{"priority":4294967296}}"#), "spec.priority: not a valid 32-bit integer");
    assert!(error(r#"{"metadata":{"name":1}}"#).starts_with("metadata.name: expected string"));
    assert!(error("{} x").starts_with("the document: "));
}

#[test]
fn secret_data_stays_out_of_logs_and_metadata_caches() {
    let json = br#"{"metadata":{"name":"s"},"data":{"password":"aHVudGVyMg=="}}"#;
    let secret = Secret::from_slice(json).unwrap();
    assert_eq!(&secret.data.get("password").unwrap()[..], b"hunter2");
    assert!(format!("{secret:?}").contains(r#""password":"<7 bytes>""#));
    assert!(meta::PartialObjectMetadata::from_slice(json).unwrap().unknown_fields.is_empty());
}

#[test]
fn a_computed_time_equals_the_one_that_is_read_back() {
    let time = Time::from(schema::time::parse("2026-01-02T03:04:05.9Z").unwrap());
    assert_eq!(Time::from_json(&time.to_json()).unwrap(), time);
}
