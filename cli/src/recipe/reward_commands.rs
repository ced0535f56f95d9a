//! Python rewards of another tool's config, for a fleet that allows them only as commands.

use fleetune_shared::RewardPermissions;
use fleetune_shared::recipe::reward::Target;
use fleetune_shared::reward_permissions::reward_script_command;
use serde_json::{Value, json};

/// Returns the entries of `rewards` with a command in place of each `python`, if no agent takes
/// Python files and one allows all these commands.
pub(super) fn as_commands(rewards: &[Value], agents: &[RewardPermissions]) -> Option<Vec<Value>> {
    let mut entries = rewards.to_vec();
    let mut commands = Vec::new();
    for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
        let Some(function) = entry.shift_remove("python") else { continue };
        let words = reward_script_command(function.as_str()?);
        entry.insert("command".into(), json!(words));
        commands.push(Target::Command(words.to_vec().into()));
    }
    let runs_all = |agent: &RewardPermissions| commands.iter().all(|it| agent.allows(it));
    let takes_files = agents.iter().any(|agent| agent.python);
    (!commands.is_empty() && !takes_files && agents.iter().any(runs_all)).then_some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_becomes_a_command_if_only_that_is_allowed() {
        let allowing = |command: &str| RewardPermissions {
            commands: [command.parse().unwrap()].into(),
            ..RewardPermissions::default()
        };
        let rewards = [json!({"python": "m.py:f", "weight": 2}), json!({"python": "m.py:g"})];
        let all = allowing("python3 reward.py *");
        let one = allowing("python3 reward.py m.py:f");
        let files = RewardPermissions { python: true, ..RewardPermissions::default() };
        let found = as_commands(&rewards, &[one.clone(), all.clone()]).unwrap();
        assert_eq!(found[0], json!({"command": ["python3", "reward.py", "m.py:f"], "weight": 2}));
        assert_eq!(found[1], json!({"command": ["python3", "reward.py", "m.py:g"]}));
        for agents in [vec![], vec![one], vec![all.clone(), files]] {
            assert_eq!(as_commands(&rewards, &agents), None);
        }
        assert_eq!(as_commands(&[json!("numeric")], &[all]), None);
    }
}
