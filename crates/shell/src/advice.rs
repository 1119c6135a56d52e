//! Adds the options of the commands to the texts of the client, which knows nothing of them.

const REWORDINGS: [(&str, &str); 4] = [
    ("unreadable blob stays at the relay", "unreadable blob stays at the relay until you pass --discard unreadable"),
    ("the relay needs a token (", "the relay needs a token: pass --token-file, or set WAYSTATION_TOKEN ("),
    ("; its certificate authority is not trusted", "; pass its authority's certificate with --ca"),
    (
        "needs to be attached, or a recipient who is saving it",
        "needs --attach, or a recipient who is saving it with --output",
    ),
];

pub(super) fn advised(text: &str) -> String {
    REWORDINGS.iter().fold(text.to_owned(), |text, (general, specific)| text.replace(general, specific))
}
