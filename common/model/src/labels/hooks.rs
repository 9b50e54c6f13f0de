//! The commands that run in a container after its start and before its stop.

use serde_json::{Value as Json, json};
use skep_proto::skep::ExecRequest;

use super::Value;

/// The largest number of commands in one label.
const MAX_COMMANDS: usize = 20;

/// Commands that run one after the other.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hooks(pub Vec<ExecRequest>);

impl Hooks {
    /// Returns the value of the label.
    pub fn to_label(&self) -> String {
        let describe = |hook: &ExecRequest| json!({ "command": hook.command, "environment": hook.env, "user": hook.user, "working_dir": hook.dir });
        Json::from_iter(self.0.iter().map(describe)).to_string()
    }
}

fn read(hook: Json) -> Result<ExecRequest, String> {
    let Json::Object(fields) = hook else {
        return Err("each hook must be an object".to_owned());
    };
    let mut request = ExecRequest::default();
    for (key, value) in fields {
        let read = match &*key {
            "command" => serde_json::from_value(value).map(|words| request.command = words),
            "environment" => serde_json::from_value(value).map(|variables| request.env = variables),
            "user" => serde_json::from_value(value).map(|user| request.user = user),
            "working_dir" => serde_json::from_value(value).map(|path| request.dir = path),
            _ => return Err(format!("a hook has no key {key:.50?}")),
        };
        read.map_err(|_| format!("`{key}` has the wrong type"))?;
    }
    crate::exec::check(&request)?;
    Ok(request)
}

impl Value for Hooks {
    const FORM: &'static str =
        "a JSON list of objects with `command`, `environment`, `user` and `working_dir`";

    // The errors quote no value, which could be a password.
    fn parse(text: &str) -> Result<Self, String> {
        let hooks: Vec<Json> =
            serde_json::from_str(text).map_err(|_| format!("it is not {}", Self::FORM))?;
        if hooks.len() > MAX_COMMANDS {
            return Err(format!(
                "there are more than {MAX_COMMANDS} commands; combine them in a script"
            ));
        }
        hooks
            .into_iter()
            .map(read)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_gives_its_commands_back_and_a_mistake_is_named() {
        let hooks = Hooks::parse(
            r#"[{"command": ["sh", "-c", "a \"b\""], "environment": ["A=1"], "user": "0"}]"#,
        )
        .unwrap();
        assert_eq!(Hooks::parse(&hooks.to_label()).as_ref(), Ok(&hooks));
        assert_eq!(hooks.0[0].command[2], "a \"b\"");
        for (text, error) in [
            ("hunter2", "it is not"),
            (r#"[{"command": "hunter2"}]"#, "wrong type"),
            (r#"[{"comand": ["a"]}]"#, "no key"),
            (r#"[{}]"#, "empty"),
            (r#"[{"command": ["a"], "working_dir": "b"}]"#, "absolute"),
        ] {
            let found = Hooks::parse(text).unwrap_err();
            assert!(
                found.contains(error) && !found.contains("hunter2"),
                "{found}"
            );
        }
    }
}
