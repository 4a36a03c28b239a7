# Two tasks with a policy that checks each plan before it is applied (docs/approvals.md, "Policies").
# Paths are relative to the directory in which the agent is started: here the root of this repository.

task {
  name   = "by-conftest"
  module = "./examples/modules/members-file"
  variables = { file = "members-conftest.txt" }

  policy {
    # Exits with status 1 if a `deny` rule in the `main` package matches. The rule's message becomes the run error.
    command = ["conftest", "test", "--parser", "json", "--policy", "examples/policy/plan.rego", "--no-color", "-"]
    # No retries, because the same plan would be rejected again.
    retries = 0
  }
}

task {
  name   = "by-opa"
  module = "./examples/modules/members-file"
  variables = { file = "members-opa.txt" }

  policy {
    # --fail-defined: exit status 1 if the query returns a reason to reject the plan. An error in the file causes exit
    # status 2, which rejects the plan too.
    command = ["opa", "eval", "--stdin-input", "--data", "examples/policy/plan.rego", "--format", "pretty", "--fail-defined", "data.main.deny[reason]"]
    retries = 0
  }
}
