//! Sizes with units.

use quorate_cluster::spec::{EtcdCluster, SpecError, parse_cluster_file};
use quorate_cluster::yaml::to_yaml_text;

fn read(field: &str) -> Result<EtcdCluster, SpecError> {
    let head = "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {name: a}";
    parse_cluster_file(&format!("{head}\nspec:\n  replicas: 3\n  {field}\n"), "f")
}

#[test]
fn a_size_with_a_unit_is_the_same_spec_as_its_number_and_is_stored_as_that() {
    for (size, bytes) in [
        ("1Gi", 1_073_741_824),
        ("1024Mi", 1_073_741_824),
        ("1.5Gi", 1_610_612_736),
        ("0.1Gi", 107_374_183),
        ("2G", 2_000_000_000),
        ("2000k", 2_000_000),
        ("\"2097152\"", 2_097_152),
    ] {
        for field in [
            "options: {quotaBackendBytes: SIZE}",
            "options: {maxRequestBytes: SIZE}",
            "maintenance: {defragmentation: {minUnusedBytes: SIZE}}",
        ] {
            let spec = read(&field.replace("SIZE", size)).expect(size);
            assert_eq!(Ok(&spec), read(&field.replace("SIZE", &bytes.to_string())).as_ref());
            let stored = to_yaml_text(&spec).expect("YAML");
            assert!(stored.contains(&format!("Bytes: {bytes}\n")), "{stored}");
        }
    }
}

#[test]
fn a_bad_size_gets_one_error_with_its_line_and_the_fix() {
    for (size, what) in [
        ("8GB", "\"8GB\" has an unknown unit; write a whole number of bytes, or a number with Ki,"),
        ("8gi", "\"8gi\" has an unknown unit"),
        ("8 Gi", "\"8 Gi\" has an unknown unit"),
        ("500m", "\"500m\" has an unknown unit"),
        ("1,5Gi", "\"1,5Gi\" is not a size"),
        ("Gi", "\"Gi\" is not a size"),
        ("-1Gi", "\"-1Gi\" is not a size"),
        ("\"1.5\"", "\"1.5\" is not a size"),
        ("1.5", "the number 1.5 stands where a size is wanted; write a whole number of bytes"),
        ("-1", "the number -1 stands where a size is wanted"),
        ("[1]", "a list stands where a size is wanted"),
        ("16Ei", "\"16Ei\" is too large"),
        ("99999999999999999999Ti", "\"99999999999999999999Ti\" is too large"),
        ("8Pi", "9007199254740992 is out of range"),
    ] {
        let error = read(&format!("options:\n    quotaBackendBytes: {size}")).expect_err(size);
        let expected = format!("f:7: spec.options.quotaBackendBytes: {what}");
        assert!(error.to_string().starts_with(&expected), "{error}");
    }
}
