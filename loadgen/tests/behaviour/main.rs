//! End-to-end tests that run the `loadgen` binary on small, accelerated fleets.
//!
//! All tests are in one binary, so that it is linked once. A fleet has a few agents whose intervals
//! are a hundredth of a real node's, so a run takes two or three seconds and tests can run in
//! parallel. Statistics and expectations are tested in the crates that compute them; these tests
//! cover the behaviour that users, scripts and pipelines see.
//!
//! | Module | Subject |
//! |---|---|
//! | [`exit_codes`] | each exit code and its meaning |
//! | [`bad_input`] | errors for invalid input, which must create no files |
//! | [`external`] | external portals: tokens, keys and preflight errors |
//! | [`external_manager`] | an external Manager: source addresses, its rate limiter and missing sites |
//! | [`fault_option`] | `--fault` |
//! | [`parameters`] | `--set` in each command, in results and in printed commands |
//! | [`faulty_portals`] | portals that corrupt or drop responses, lose data or hang |
//! | [`go_client`] | `--client go`, and where it has no effect |
//! | [`load`] | large fleets, request rates and lateness |
//! | [`interrupts`] | Ctrl-C, once and twice, before and during a run |
//! | [`slow_steps`] | progress and cancellation while a step waits for the control adapter |
//! | [`step_commands`] | `do.command`, the times that count from its end, and `record_headers` |
//! | [`measured_values`] | the value that an expectation reports, in each output |
//! | [`output`] | stdout, stderr, colours and `result.json` |
//! | [`request_file`] | `--requests` |
//! | [`commands`] | the commands other than `run` and `check` |
//! | [`conformance`] | conformance checks, and agents as processes |
//! | [`screen`] | the live screen: terminal restoration, the report and hang-ups |
//! | [`sim`] | virtual time, with one seed and with many |
//! | [`suites`] | several scenarios and `--each`: rows, files, interrupts and rejected options |
//! | [`versions`] | faults, expectations and charts by agent version |
//! | [`each_agent`], [`agent_duties`] | the expectation about each agent, and the protocol's tables written with it |
//! | [`each_agent_verdicts`] | the triggers and reactions that count, and the advice of each `NO_DATA` |
//! | [`plain_scenarios`] | the plainest scenario for each fault |
//! | [`document_changes`] | the step `change_document` |
//! | [`host_changes`] | a site that does not change, and one that nginx rejects |
//! | [`stored_agents`] | expectations about enrollment, in a run with stored `--identities` |
//! | [`released_fleets`] | the `--identities` and the portal's `--data` that each release stored |
//! | [`outcome_classes`] | classes and statuses as an `outcome` |
//! | [`advice`] | the remedies that `NO_DATA` names |
//! | [`obstacles`] | runs that cannot pass, or that did not test what they say |
//! | [`dropped_events`] | operations that end although the portal rejected some events |
//! | [`explore`] | searching for failures, and shrinking them |
//! | [`live_vs_sim`] | agreement between live and simulated runs |
//! | [`check_in`] | check-in hosts in virtual time, compared with live runs |
//! | [`shards`] | a fleet in several processes, and the loss of one |
//! | [`merge`] | shards on several machines, and their merged result |
//! | [`compare`] | failed and outlying baselines, and those of other files and releases |
//! | [`tables`] | `--tag`, and several results as one table |
//! | [`capacity`] | the search for the largest fleet |
//! | [`abort`] | `--abort-on-failure` |
//! | [`statistics`] | percentiles and verdict lines that must not mislead |
//! | [`overload`] | the CPU forecast, `--ramp`, and what a late run says |
//! | [`histories`] | the agent histories that explain a failure |
//! | [`latency_evidence`] | the exchanges that explain a failed latency limit |
//! | [`observe`] | `--observe`: failed reads, credentials and shards |
//! | [`verdicts`] | verdicts on fleets that lose agents |
//! | [`last_line`] | the figure and the fault in the last line of a failed run |
//! | [`decided_runs`] | planned rejections and forged manifests, which pass, and dead fleets, which do not |
//! | [`program`], [`portal`], [`pauses`] | helpers: the binary in a temporary directory; a portal and a proxy; repeating a check |

#![expect(
    clippy::unwrap_used,
    reason = "in tests, a panic points to the failing line"
)]

mod abort;
mod advice;
mod agent_duties;
mod bad_input;
mod capacity;
mod check_in;
mod commands;
mod compare;
mod conformance;
mod decided_runs;
mod document_changes;
mod dropped_events;
mod each_agent;
mod each_agent_verdicts;
mod exit_codes;
mod explore;
mod external;
mod external_manager;
mod fault_option;
mod faulty_portals;
mod go_client;
mod guesses;
mod histories;
mod host_changes;
mod interrupts;
mod last_line;
mod latency_evidence;
mod live_vs_sim;
mod load;
mod measured_values;
mod merge;
mod metric;
mod observe;
mod obstacles;
mod one_screen;
mod outcome_classes;
mod output;
mod overload;
mod parameters;
mod pauses;
mod placeholders;
mod plain_scenarios;
mod portal;
mod program;
mod released_fleets;
mod request_file;
mod screen;
mod shards;
mod sim;
mod slow_steps;
mod statistics;
mod step_commands;
mod stored_agents;
mod suites;
mod summary;
mod tables;
mod tempo;
mod trace;
mod unearned_passes;
mod verdicts;
mod versions;
mod wrong_verdicts;
