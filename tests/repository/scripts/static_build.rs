//! The image and the packages hold one binary, which is built once.

use super::Checkout;

#[test]
fn the_build_gets_the_same_variables_for_the_image_and_for_the_packages() {
    let checkout = Checkout::with_copies_of(&[
        "scripts/build-static.sh",
        "scripts/make-image.sh",
        "scripts/make-package.sh",
    ]);
    checkout.write("scripts/prepare.sh", "");
    // A build script can ask cargo to run it again whenever a variable changes, so none may differ.
    let cargo = r#"{ echo "$@"; env | sort; } >"$OUTSIDE/call"; exit 1"#;
    checkout.write_program_outside(".cargo/bin/cargo", cargo);
    checkout.write_program_outside("bin/dpkg-deb", "");

    let call_of = |script: &str| {
        checkout.run(&format!(r#"PATH="$OUTSIDE/bin:$PATH" {script}"#));
        checkout.succeed(r#"cat "$OUTSIDE/call" && rm "$OUTSIDE/call""#)
    };

    let for_image = call_of("sh scripts/make-image.sh");
    assert!(for_image.starts_with("rustc --release"), "{for_image}");
    assert_eq!(call_of("sh scripts/make-package.sh"), for_image);
    assert_eq!(call_of("SOURCE_DATE_EPOCH=1 sh scripts/make-package.sh"), for_image);
}
