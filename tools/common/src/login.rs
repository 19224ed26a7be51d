//! Asks the user of a tool for a password. The credentials are the same type as those of a member.

use std::io::{self, BufRead, IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use urd_base::files::decode_text;
pub use urd_settings::credentials::{ClientCredentials, Secret};

/// Prints `question` on standard error and reads a line from standard input. A terminal does not
/// show the typed text.
pub fn ask_password(question: &str) -> io::Result<Secret> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return prompt_and_read_line(question);
    }
    let original_mode = tcgetattr(&stdin)?;
    let mut mode_without_echo = original_mode.clone();
    mode_without_echo.local_modes.remove(LocalModes::ECHO);
    // Turn off the echo before the prompt, as the user may type at once.
    tcsetattr(&stdin, OptionalActions::Now, &mode_without_echo)?;
    let response = prompt_and_read_line(question);
    // The terminal must show later input again, even if reading failed.
    tcsetattr(&stdin, OptionalActions::Now, &original_mode)?;
    response
}

fn prompt_and_read_line(question: &str) -> io::Result<Secret> {
    let mut stderr = io::stderr();
    stderr.write_all(question.as_bytes())?;
    stderr.flush()?;
    let line = read_line();
    // End the prompt's line: without echo, the terminal does not show the user's line break.
    stderr.write_all(b"\n")?;
    line
}

/// Reads one line of standard input, without its line break.
pub fn read_line() -> io::Result<Secret> {
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    Ok(Secret::from(decode_text(&line)?.trim_end_matches(['\n', '\r']).to_owned()))
}
