//! The parts of systemd's D-Bus interface that control units (org.freedesktop.systemd1(5)).

use zbus::proxy::CacheProperties;
use zbus::{ObjectPath, OwnedObjectPath};

/// An entry of `ListUnitsByNames`: name, description, load state, active state, sub-state, followed
/// unit, object path, job ID, job type and job path.
type RawUnitListing = (
    String,
    String,
    String,
    String,
    String,
    String,
    OwnedObjectPath,
    u32,
    String,
    OwnedObjectPath,
);

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
pub(super) trait Manager {
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reload_or_restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reset_failed_unit(&self, name: &str) -> zbus::Result<()>;
    fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
    fn get_unit_processes(&self, name: &str) -> zbus::Result<Vec<(String, u32, String)>>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn list_units_by_names(&self, names: &[&str]) -> zbus::Result<Vec<RawUnitListing>>;
    fn enable_unit_files(
        &self,
        files: &[&str],
        runtime: bool,
        force: bool,
    ) -> zbus::Result<(bool, Vec<(String, String, String)>)>;
    fn disable_unit_files(
        &self,
        files: &[&str],
        runtime: bool,
    ) -> zbus::Result<Vec<(String, String, String)>>;
    fn reload(&self) -> zbus::Result<()>;
    fn subscribe(&self) -> zbus::Result<()>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn userspace_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(
        property(emits_changed_signal = "false"),
        name = "InitRDTimestampMonotonic"
    )]
    fn initrd_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(signal)]
    fn job_removed(
        &self,
        id: u32,
        job: ObjectPath<'_>,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Unit",
    default_service = "org.freedesktop.systemd1",
    assume_defaults = false
)]
pub(super) trait Unit {
    #[zbus(property(emits_changed_signal = "false"), name = "InvocationID")]
    fn invocation_id(&self) -> zbus::Result<Vec<u8>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn state_change_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn unit_file_state(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn inactive_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn active_enter_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn active_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(
        property(emits_changed_signal = "false"),
        name = "StartLimitIntervalUSec"
    )]
    fn start_limit_interval_usec(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn start_limit_burst(&self) -> zbus::Result<u32>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn wanted_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn required_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn bound_by(&self) -> zbus::Result<Vec<String>>;
}

pub(super) async fn unit_at<'a>(
    bus: &zbus::Connection,
    path: OwnedObjectPath,
) -> zbus::Result<UnitProxy<'a>> {
    // Caching would subscribe to property changes, which costs six more requests.
    let unit = UnitProxy::builder(bus).path(path);
    unit.cache_properties(CacheProperties::No).build().await
}

/// A command of a service: its program, its arguments, whether it may fail, and the times, process
/// and result of its last run.
type ServiceCommand = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Service",
    default_service = "org.freedesktop.systemd1",
    assume_defaults = false
)]
pub(super) trait Service {
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_start(&self) -> zbus::Result<Vec<ServiceCommand>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment_files(&self) -> zbus::Result<Vec<(String, bool)>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_start_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_exit_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_code(&self) -> zbus::Result<i32>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_status(&self) -> zbus::Result<i32>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn result(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn reload_result(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"), name = "RuntimeMaxUSec")]
    fn runtime_max_usec(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn restart(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"), name = "RestartUSec")]
    fn restart_usec(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"), name = "NRestarts")]
    fn automatic_restarts(&self) -> zbus::Result<u32>;
}

pub(super) async fn manager<'a>(bus: &zbus::Connection) -> zbus::Result<ManagerProxy<'a>> {
    let manager = ManagerProxy::builder(bus).cache_properties(CacheProperties::No);
    manager.build().await
}

pub(super) async fn service<'a>(
    bus: &zbus::Connection,
    unit: &str,
) -> zbus::Result<ServiceProxy<'a>> {
    let path = manager(bus).await?.load_unit(unit).await?;
    let service = ServiceProxy::builder(bus).path(path);
    service.cache_properties(CacheProperties::No).build().await
}

/// The fields of a unit's listing that the agent uses.
pub(super) struct UnitListing {
    pub(super) load_state: String,
    pub(super) active_state: String,
    pub(super) path: OwnedObjectPath,
    /// The job that is queued or running.
    pub(super) job: Option<OwnedObjectPath>,
    pub(super) job_type: String,
}

pub(super) async fn list_unit(
    bus: &zbus::Connection,
    unit: &str,
) -> zbus::Result<Option<UnitListing>> {
    let listing = manager(bus)
        .await?
        .list_units_by_names(&[unit])
        .await?
        .pop();
    let Some((_, _, load_state, active_state, _, _, path, job_id, job_type, job)) = listing else {
        return Ok(None);
    };
    Ok(Some(UnitListing {
        load_state,
        active_state,
        path,
        job: (job_id != 0).then_some(job),
        job_type,
    }))
}
