//! Asks the user of a tool for a password. The credentials are the same type as those of a member.

use std::io::{self, IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
pub use urd_base::credentials::{ClientCredentials, Secret};

/// Prints `question` on standard error and reads a line from standard input. A terminal does not show the typed text.
pub fn ask_password(question: &str) -> io::Result<Secret> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return ask(question);
    }
    let shown = tcgetattr(&stdin)?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    // Turn off the echo before the prompt, as the user may type at once.
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    let response = ask(question);
    // The terminal must show later input again, even if reading failed.
    tcsetattr(&stdin, OptionalActions::Now, &shown)?;
    response
}

fn ask(question: &str) -> io::Result<Secret> {
    let mut stderr = io::stderr();
    stderr.write_all(question.as_bytes())?;
    stderr.flush()?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    stderr.write_all(b"\n")?;
    Ok(Secret::from(line.trim_end_matches(['\n', '\r']).to_owned()))
}
