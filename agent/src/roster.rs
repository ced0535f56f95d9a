//! List of the agents that run on a data folder, so that their owner's commands can act for them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use fleetune_blobs::AtomicFile;
use fleetune_proto::client::{AddressBook, Client};
use fleetune_shared::{AgentName, Device};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::folder::DataFolder;
use crate::membership::{connect, connect_by, stored_credentials};
use crate::probe::Probe;
use crate::{AgentError, Settings};

const FILE: &str = "roster.json";

/// Agents of one process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Roster {
    /// Name of the single agent, or of the workstation.
    name: AgentName,
    /// Address of the coordinator, or several with commas.
    pub address: String,
    /// Names and data folders.
    agents: Vec<(AgentName, PathBuf)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    banned_kernels: BTreeMap<AgentName, Vec<String>>,
    /// Absent in the files of versions before 0.5.0.
    device: Option<Device>,
    /// See [`Self::kept_numbering`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept_numbering: Option<String>,
}

impl Roster {
    pub(crate) fn of<'a>(
        settings: &Settings,
        kept_numbering: Option<String>,
        members: impl IntoIterator<Item = (&'a Settings, &'a Probe)>,
    ) -> Self {
        let (mut agents, mut banned_kernels) = (Vec::new(), BTreeMap::new());
        for (agent, probe) in members {
            let folder = agent.data_dir.canonicalize().unwrap_or_else(|_| agent.data_dir.clone());
            agents.push((agent.name.clone(), folder));
            if !probe.banned_kernels.is_empty() {
                banned_kernels.insert(agent.name.clone(), probe.banned_kernels.clone());
            }
        }
        Self {
            name: settings.name.clone(),
            address: settings.join.clone(),
            agents,
            banned_kernels,
            device: Some(settings.gpu.computing_device()),
            kept_numbering,
        }
    }

    /// Returns `visible`, the value of `CUDA_VISIBLE_DEVICES`, if its numbers count as NVML's for the
    /// agents of `folder`. They did before 0.5.0, and such agents keep their GPUs until it changes.
    pub(crate) fn kept_numbering(
        folder: &Path,
        visible: Option<String>,
    ) -> Result<Option<String>, AgentError> {
        let Some(visible) = visible else { return Ok(None) };
        let is_kept = Self::read(folder)?.is_some_and(|last| last.keeps_numbering(&visible));
        Ok(is_kept.then_some(visible))
    }

    pub(crate) fn write(&self, folder: &Path) -> Result<(), AgentError> {
        let path = folder.join(FILE);
        let write = || AtomicFile::new(&path).write(serde_json::to_vec(self)?);
        write().map_err(AgentError::io(&path))
    }

    /// Adds to the banned kernels of an agent in the list in `folder`.
    pub(crate) fn add_bans(
        folder: &Path,
        agent: AgentName,
        kernels: Vec<String>,
    ) -> Result<(), AgentError> {
        // The agents of a workstation share the file.
        static WRITING: Mutex<()> = Mutex::new(());
        let _writing = WRITING.lock();
        let missing = || AgentError::io(&folder.join(FILE))(io::ErrorKind::NotFound.into());
        let mut roster = Self::read(folder)?.ok_or_else(missing)?;
        let all = roster.banned_kernels.entry(agent).or_default();
        all.extend(kernels);
        all.sort();
        all.dedup();
        roster.write(folder)
    }

    /// Reads the list in a data folder; `None` if it has none, or belongs to another user.
    ///
    /// # Errors
    /// The file cannot be read for another reason.
    pub fn read(folder: &Path) -> Result<Option<Self>, AgentError> {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let path = folder.join(FILE);
        match fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                Ok(None)
            }
            read => read.map(Some).map_err(AgentError::io(&path)),
        }
    }

    /// Returns the name of an agent that was given a `folder` and no name: that of its `machine`, or
    /// `MACHINE-FOLDER` if it first starts while the agent of the `usual` folder has joined `address`.
    ///
    /// # Errors
    /// One of the folders cannot be read.
    pub fn default_name(
        machine: AgentName,
        folder: &Path,
        usual: &Path,
        address: &str,
    ) -> Result<AgentName, AgentError> {
        let last = folder.file_name().unwrap_or_default().to_string_lossy();
        // Without a valid second name, the coordinator's refusal asks for --name.
        let Ok(second) = AgentName::try_from(format!("{machine}-{last}")) else {
            return Ok(machine);
        };
        let is_second = match Self::read(folder)? {
            Some(own) => own.name == second,
            None => {
                Self::read(usual)?.is_some_and(|first| first.address == address)
                    && DataFolder::is_in_use(usual)?
            }
        };
        Ok(if is_second { second } else { machine })
    }

    /// Returns the names of the agents.
    pub fn names(&self) -> impl Iterator<Item = &AgentName> {
        self.agents.iter().map(|(name, _)| name)
    }

    /// Returns the kernels that have failed a check on an agent's GPU since its start.
    #[must_use]
    pub fn banned_kernels(&self, agent: &AgentName) -> &[String] {
        self.banned_kernels.get(agent).map_or(&[], Vec::as_slice)
    }

    /// Returns the data folders of the agents.
    pub fn folders(&self) -> impl Iterator<Item = &Path> {
        self.agents.iter().map(|(_, folder)| folder.as_path())
    }

    /// Returns each agent with a client that has its certificate, and writes nothing to its folder.
    pub fn observers(&self) -> impl Iterator<Item = (&AgentName, Result<Client, AgentError>)> {
        let client = |folder: &Path| {
            let book = AddressBook::in_folder(folder).read_only();
            Ok(connect_by(&self.address, stored_credentials(folder, &self.address)?, book)?)
        };
        self.agents.iter().map(move |(name, folder)| (name, client(folder)))
    }

    /// Returns the agent `name`, or all agents if that is the workstation's name, each with a
    /// client that has the agent's certificate.
    ///
    /// # Errors
    /// A certificate cannot be read.
    pub fn clients(&self, name: &AgentName) -> Result<Vec<(AgentName, Client)>, AgentError> {
        let named = self.agents.iter().filter(|(agent, _)| agent == name || self.name == *name);
        let client = |(agent, folder): &(AgentName, PathBuf)| {
            let credentials = stored_credentials(folder, &self.address)?;
            Ok((agent.clone(), connect(&self.address, credentials, folder)?))
        };
        named.map(client).collect()
    }

    /// Returns whether its agents are known to leave the GPU's CUDA driver alone.
    #[must_use]
    pub fn computes_on_cpu(&self) -> bool {
        self.device == Some(Device::Cpu)
    }

    /// Returns whether the numbers in `visible`, a value of `CUDA_VISIBLE_DEVICES`, count as NVML's for
    /// its agents.
    #[must_use]
    pub fn keeps_numbering(&self, visible: &str) -> bool {
        self.device.is_none() || self.kept_numbering.as_deref() == Some(visible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_of_version_0_4_keeps_its_numbering_until_the_variable_changes() {
        let folder = tempfile::tempdir().unwrap();
        let name = AgentName::try_from("desk".to_owned()).unwrap();
        let settings = Settings::new(name, "lab:1".to_owned(), folder.path().to_owned()).unwrap();
        let start = |visible: &str| {
            let kept = Roster::kept_numbering(folder.path(), Some(visible.into())).unwrap();
            let is_kept = kept.is_some();
            Roster::of(&settings, kept, []).write(folder.path()).unwrap();
            is_kept
        };
        assert_eq!(["1", "1"].map(start), [false, false]);
        let released = r#"{"name": "desk", "address": "lab:1", "agents": []}"#;
        fs::write(folder.path().join(FILE), released).unwrap();
        assert_eq!(["1", "1", "0", "1"].map(start), [true, true, false, false]);
    }

    #[test]
    fn a_second_agent_of_a_machine_gets_a_name_of_its_own_and_keeps_it() {
        let root = tempfile::tempdir().unwrap();
        let [usual, folder] = ["usual", "two"].map(|name| root.path().join(name));
        let machine = AgentName::try_from("desk".to_owned()).unwrap();
        let name =
            |address| Roster::default_name(machine.clone(), &folder, &usual, address).unwrap();
        let start = |name, folder: &Path| {
            let running = DataFolder::open(folder).unwrap();
            Roster {
                name,
                address: "lab:1".into(),
                agents: Vec::new(),
                banned_kernels: <_>::default(),
                device: None,
                kept_numbering: None,
            }
            .write(folder)
            .unwrap();
            running
        };
        assert_eq!(name("lab:1"), machine);
        let first = start(machine.clone(), &usual);
        assert_eq!(name("other:1"), machine);
        let _second = start(name("lab:1"), &folder);
        drop(first);
        assert_eq!(name("lab:1").as_str(), "desk-two");
    }
}
