//! Names and patterns of tasks on the command line.

use quorate_api::bodies::ClusterTaskBody;
use quorate_core::access::matches;

use super::super::color::clean;
use super::super::exit::Exit;
use super::super::output::Failure;

/// Returns the single task name argument. The error message matches CTS's.
pub(super) fn single_task_name<'a>(names: &'a [String], command: &str) -> Result<&'a str, Failure> {
    let [name] = names else {
        let text = format!(
            "this command requires one argument: [options] <task name>\n{}For additional help try 'quorate task {command} \
             --help'",
            if names.is_empty() {
                "No arguments were passed to the command\n".to_owned()
            } else {
                format!(
                    "{} arguments were passed to the command: {}\nAll flags are required to appear before positional \
                     arguments\n",
                    names.len(),
                    names.join(", ")
                )
            }
        );
        return Err(Failure::with_exit(Exit::MissingArgument, text));
    };
    Ok(name)
}

/// Whether an argument contains `*` or `?`, which are invalid in task names.
fn is_pattern(argument: &str) -> bool {
    argument.contains(['*', '?'])
}

/// Whether the arguments select tasks by a pattern.
pub(super) fn has_pattern(arguments: &[String]) -> bool {
    arguments.iter().any(|argument| is_pattern(argument))
}

/// Filters `tasks` by these names and patterns, if any. Fails if one of them matches no task.
pub(super) fn select(tasks: &mut Vec<ClusterTaskBody>, arguments: &[String]) -> Result<(), Failure> {
    if let Some(unmatched) = arguments.iter().find(|it| !tasks.iter().any(|task| matches(it, &task.name))) {
        return Err(unknown_task_error(unmatched));
    }
    tasks.retain(|task| arguments.is_empty() || arguments.iter().any(|it| matches(it, &task.name)));
    Ok(())
}

/// The error for a name or pattern that selects no task.
pub(super) fn unknown_task_error(argument: &str) -> Failure {
    let display_name = clean(argument);
    Failure::new(if is_pattern(argument) {
        format!("no task matches '{display_name}'")
    } else {
        format!("a task with name '{display_name}' does not exist")
    })
}
