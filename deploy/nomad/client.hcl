# Settings of Nomad itself, for each machine that runs an agent. Copy this file to /etc/nomad.d/quorate.hcl and restart Nomad.

client {
  # An agent that stops gives its runs their grace, then hands the leadership over. Nomad's default is 30s.
  max_kill_timeout = "120s"

  # A job cannot read the setting above, so it asks for this one.
  meta {
    max_kill_timeout_seconds = "120"
  }
}

plugin "raw_exec" {
  config {
    enabled = true
  }
}
