//! Our form of the options and commands that people know from Toxiproxy and similar tools.

use command_line::Tip;

pub(super) const TIPS: &[Tip] = &[
    Tip {
        guesses: &[
            "--toxicity",
            "--tox",
            "--probability",
            "--percent",
            "--percentage",
            "--rate",
            "--chance",
        ],
        text: "to affect a share of the requests: mock-portal fault add NAME 503 --when probability=30%",
    },
    Tip {
        guesses: &["--share", "--agents"],
        text: "to affect a share of the agents: mock-portal fault add NAME 503 --when share=30%",
    },
    Tip {
        guesses: &["--path", "--route", "--match"],
        text: "to select requests: mock-portal fault add NAME 503 --when endpoint=sync",
    },
    Tip {
        guesses: &["--endpoint", "--node", "--cluster", "--after", "--every"],
        text: "in `fault add`, this is a key of --when: mock-portal fault add NAME 503 --when endpoint=sync,node=n1",
    },
    Tip {
        guesses: &[
            "-t",
            "--type",
            "-a",
            "--attribute",
            "-n",
            "--name",
            "--toxicName",
            "--fault",
            "--latency",
            "--delay",
            "--status",
            "toxic",
            "toxics",
            "inject",
            "create",
        ],
        text: "a fault is added with its name and its value: mock-portal fault add NAME delay=200ms, or fault add NAME 503",
    },
    Tip {
        guesses: &["--jitter"],
        text: "for a delay that varies: mock-portal fault add NAME 'delay.uniform=[150ms,250ms]'",
    },
    Tip {
        guesses: &["--retry-after"],
        text: "to set Retry-After: mock-portal fault add NAME problem.code=429,problem.retry_after=30s",
    },
    Tip {
        guesses: &["--downstream", "-d", "-u"],
        text: "a cut has its direction as its value: reset=before for the request, reset=after for the response",
    },
    Tip {
        guesses: &["toggle", "disable", "down"],
        text: "to close the portal's port: mock-portal fault add down refuse --lasts 30s",
    },
    Tip {
        guesses: &["update", "set"],
        text: "to change a fault rule, add it again with the same name: mock-portal fault add NAME delay=1s",
    },
    Tip {
        guesses: &["reset", "--all"],
        text: "to remove all fault rules: mock-portal fault clear",
    },
    Tip {
        guesses: &["inspect"],
        text: "to show the fault rules: mock-portal fault list",
    },
    Tip {
        guesses: &["--port", "-p"],
        text: "a portal listens with --listen 127.0.0.1:8470, and other commands reach it with --control http://127.0.0.1:8471",
    },
];
