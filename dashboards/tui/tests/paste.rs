//! Tests of pasted text.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use tui::{FaultChoice, FaultRequest, Input, KeyDecoder, Screen, Theme, UserCommand};

struct Session {
    screen: Screen,
    decoder: KeyDecoder,
    commands: Vec<UserCommand>,
    injected: Vec<String>,
}

impl Session {
    fn after(keys: &str) -> Self {
        let mut screen = Screen::new(Theme {
            color: false,
            ascii: false,
        });
        screen.offer_faults(Ok(vec![FaultChoice {
            label: "outage",
            text: "partition".to_owned(),
        }]));
        let mut session = Self {
            screen,
            decoder: KeyDecoder::default(),
            commands: Vec::new(),
            injected: Vec::new(),
        };
        keys.bytes().for_each(|key| session.receive(&[key]));
        session
    }

    fn receive(&mut self, bytes: &[u8]) {
        for input in self.decoder.read_input(bytes) {
            match input {
                Input::Key(key) => self.commands.extend(self.screen.press(key)),
                Input::Paste(paste) => self.screen.paste(&paste),
            }
            match self.screen.take_fault_request() {
                Some(FaultRequest::Inject(text)) => self.injected.push(text),
                Some(FaultRequest::EndAll) => panic!("the faults were ended"),
                Some(FaultRequest::Preview(_)) | None => {}
            }
        }
    }

    fn paste(&mut self, text: &str) {
        self.receive(format!("\x1b[200~{text}\x1b[201~").as_bytes());
    }

    fn text(&self) -> String {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).expect("a test backend");
        let frame = terminal.draw(|frame| self.screen.draw(frame));
        let cells = frame.expect("a frame").buffer.content.iter();
        cells.map(ratatui::buffer::Cell::symbol).collect()
    }
}

#[test]
fn pasted_fault_is_injected_only_by_a_later_enter() {
    const FAULT: &str = "503,share=30%";
    for (keys, pasted, expected) in [
        ("i", FAULT, FAULT),
        ("i", "503,share=30%\n", FAULT),
        ("i", "\r\n  503,share=30%\t\r\n\r\n", FAULT),
        ("i", "--fault 503,share=30%", FAULT),
        ("i", "--fault='503,share=30%'\r", FAULT),
        ("i", "`--fault \"503,share=30%\"`", FAULT),
        ("i", "--fault \\\n  503,\n  share=30%", FAULT),
        ("i", "\x1b[1m503\x1b[0m,\x07share=30%\0", FAULT),
        ("i", "503,node=\"é-*\"", "503,node=\"é-*\""),
        ("i", ",share=30%", "partition,share=30%"),
        ("i503,", "share=30%", FAULT),
    ] {
        let mut session = Session::after(keys);
        session.paste(pasted);
        assert!(session.injected.is_empty(), "{pasted:?}");
        session.receive(b"\r");
        assert_eq!(session.injected, [expected], "{pasted:?}");
    }
}

#[test]
fn enter_does_nothing_after_a_rejected_paste() {
    for (pasted, error) in [
        ("503\n429\n".to_owned(), "the paste has 2 lines"),
        ("503,".repeat(51), "too long"),
        ("503,".repeat(100_000), "too long"),
        (" \r\n\t".to_owned(), "no text"),
    ] {
        let mut session = Session::after("i");
        session.paste(&pasted);
        session.receive(b"\r");
        assert!(session.injected.is_empty(), "{error}");
        assert!(session.text().contains(error), "{}", session.text());

        session.paste("429\n");
        session.receive(b"\r");
        assert_eq!(session.injected, ["429"]);
    }
}

#[test]
fn paste_may_arrive_in_fragments() {
    let sent = b"\x1b[200~503,share=30%\r\x1b[201~";
    for cut in 2..sent.len() {
        let mut session = Session::after("i");
        session.receive(&sent[..cut]);
        session.receive(&sent[cut..]);
        session.receive(b"\r");
        assert_eq!(session.injected, ["503,share=30%"], "{cut}");
    }
}

#[test]
fn paste_outside_a_field_runs_no_command() {
    let mut session = Session::after("");
    session.paste("quit 503,share=30%\ni\n");
    assert_eq!((session.commands.len(), session.injected.len()), (0, 0));
    let text = session.text();
    assert!(text.contains("[1 Overview]") && text.contains("press i first"));
}

#[test]
fn held_key_and_keys_of_a_script_still_work() {
    let mut session = Session::after("");
    session.receive(b"ssss");
    assert_eq!(session.commands, [UserCommand::SnapshotNow; 4]);

    session.receive(b"i503,share=30%\r");
    assert_eq!(session.injected, ["503,share=30%"]);

    let mut session = Session::after("");
    session.receive(b"4/queue-7\r");
    assert_eq!(session.screen.agents_query().unwrap().filter, "queue-7");
}

#[test]
fn filter_takes_a_paste() {
    let mut session = Session::after("4/");
    session.paste("queue-7\n");
    assert_eq!(session.screen.agents_query().unwrap().filter, "queue-7");
    assert_eq!(session.commands, []);
}
