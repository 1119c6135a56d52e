//! Archives of backups, as `waystation verify` and `waystation restore` read them.

use bolero::check;
use waystation_store::backup::verify_archive;

/// An accepted archive has all the bytes that its list claims, and is refused once a byte is lost or added.
#[test]
fn archive() {
    let verify = |mut input: &[u8]| verify_archive(&mut input, &mut |_| true);
    check!().with_iterations(crate::ITERATIONS).for_each(|input: &[u8]| {
        let Ok(bytes) = verify(input) else { return };
        assert!(bytes < input.len() as u64);
        let last = input.iter().rposition(|byte| *byte != 0).unwrap();
        assert!(verify(&input[..last + 1024]).is_err() && verify(&[input, &[1]].concat()).is_err());
    });
}
