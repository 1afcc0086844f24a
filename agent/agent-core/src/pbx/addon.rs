//! Reconciles the add-ons that a document enables or disables with the cluster (ADD-1 to ADD-18).
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`object`] | The allowlist of objects; no other object can be represented |
//! | `render` | Rendering a template into objects |
//! | `chart` | Adapting rendered charts to helm-controller |
//! | [`observed`] | The observed cluster state, and the persisted record of applied objects |
//! | `table` | The decision table, which maps facts to a state, a message and one action |
//! | `deployments` | The Deployments of the enabled add-ons, which an upgrade must not lose |
//! | `order` | Dependency order and cycle detection |
//! | `plan` | One round: observe the cluster, then evaluate the table for each add-on in order |
//! | `wait` | The check that replaces a round while add-ons wait for Helm |

mod chart;
mod deployments;
pub mod object;
pub mod observed;
mod order;
mod plan;
pub(crate) mod render;
mod table;
mod wait;

pub(super) use deployments::AddonDeployments;
pub(super) use order::Requirements;
pub(super) use plan::AddonReconciler;
