# Two tasks with a policy that checks each plan before it is applied (docs/tasks.md, "Policies").
# Paths are relative to the directory in which the agent is started: here the root of this repository.

task {
  name   = "by-conftest"
  module = "./examples/modules/members-file"
  variables = { file = "\"members-conftest.txt\"" }

  policy {
    # Exit status 1 if a rule `deny` of the package `main` refuses the plan. Its message is the error of the run.
    command = ["conftest", "test", "--parser", "json", "--policy", "examples/policy/plan.rego", "--no-color", "-"]
    # No retries, because the same plan would be refused again.
    retries = 0
  }
}

task {
  name   = "by-opa"
  module = "./examples/modules/members-file"
  variables = { file = "\"members-opa.txt\"" }

  policy {
    # --fail-defined: exit status 1 if the query returns a reason to refuse the plan. A mistake in the file gives exit
    # status 2, which refuses the plan too.
    command = ["opa", "eval", "--stdin-input", "--data", "examples/policy/plan.rego", "--format", "pretty", "--fail-defined", "data.main.deny[reason]"]
    retries = 0
  }
}
