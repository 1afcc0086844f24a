//! Our form of the options that people know from k6 and similar tools.

use command_line::Tip;

pub(crate) const TIPS: &[Tip] = &[
    Tip {
        guesses: &[
            "-u",
            "-c",
            "--vus",
            "--users",
            "--clients",
            "--concurrency",
            "--connections",
        ],
        text: "to set the number of agents: loadgen run steady --agents 100",
    },
    Tip {
        guesses: &["-d", "-z", "-i", "-n", "--iterations", "--time"],
        text: "agents sync until the run ends: loadgen run steady --duration 5m",
    },
    Tip {
        guesses: &["-s", "--stage", "--stages", "--ramp-up"],
        text: "to start the agents gradually: loadgen run steady --agents 100 --ramp 30s",
    },
    Tip {
        guesses: &["--rps", "--rate", "--qps"],
        text: "an agent syncs every 30 s times its tempo, so this sends 100 syncs per second: loadgen run steady --agents 300 --tempo 0.1",
    },
    Tip {
        guesses: &["--url", "--base-url", "--target", "--host"],
        text: "to test your own portal: loadgen run steady --portal URL --tokens tokens.jsonl",
    },
    Tip {
        guesses: &["--threshold", "--thresholds"],
        text: "a run's limits are in its scenario: expect = [{ latency = { endpoint = \"sync\", p95 = \"200ms\" } }]",
    },
    Tip {
        guesses: &["-e", "--env", "--var", "--param", "--parameter"],
        text: "to change a parameter of the scenario: loadgen run steady --set latency_limit=2s",
    },
    Tip {
        guesses: &["--fault", "--toxic", "--inject"],
        text: "`run`, `sim` and `explain` can add a fault: loadgen run steady --fault 503,at=40s,lasts=10s",
    },
    Tip {
        guesses: &[
            "-o",
            "--output",
            "--summary-export",
            "--report",
            "--junit",
            "--html",
        ],
        text: "to write result.json and the reports into a directory: loadgen run steady --out DIR",
    },
    Tip {
        guesses: &["-k", "--insecure", "--insecure-skip-tls-verify"],
        text: "certificates are always verified; trust a self-signed one with --ca-file cert.pem",
    },
    Tip {
        guesses: &["-H"],
        text: "to add a header to every request: --header 'NAME: VALUE'",
    },
    Tip {
        guesses: &["-q", "--quiet"],
        text: "for plain lines in place of the dashboard: loadgen run steady --screen off",
    },
    Tip {
        guesses: &["-j", "--jobs", "--parallel", "--workers"],
        text: "`sim` uses all CPUs; to run a live suite side by side: loadgen run tests/ --jobs 4",
    },
    Tip {
        guesses: &[
            "--failed",
            "--last-failed",
            "--rerun",
            "--rerun-failed",
            "--retry",
            "--retries",
        ],
        text: "to repeat the runs of a suite that did not pass: loadgen sim tests/ --out out --only-failed",
    },
    Tip {
        guesses: &["--repeat", "--times"],
        text: "to repeat a scenario with several seeds: loadgen sim steady --seeds 1..20",
    },
    Tip {
        guesses: &["new", "init"],
        text: "to start a scenario of your own: loadgen show steady > my.toml",
    },
    Tip {
        guesses: &["inspect", "validate"],
        text: "to validate and preview a scenario: loadgen check my.toml, and loadgen explain my.toml",
    },
];
