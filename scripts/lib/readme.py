"""Extracts the commands of the README and the manual, and runs them as a reader would."""

import os
import re
import subprocess

from .isolated import REPO, check, fail

# One line, with its here-document or loop body if it has one.
COMMAND = re.compile(r"[^\n]*<<'END'\n.*?\nEND$|[^\n]*; do\n.*?\ndone[^\n]*|[^\n]+", re.DOTALL | re.MULTILINE)


def sections(page: str, language: str) -> dict[str, list[str]]:
    """The code blocks below each heading of a page. `language` is a regular expression."""
    found: dict[str, list[str]] = {}
    for section in re.split(r"^##+ ", (REPO / page).read_text(), flags=re.MULTILINE):
        fenced = re.findall(r"^ *```(\w*)[^\n]*\n(.*?)^ *```", section, re.DOTALL | re.MULTILINE)
        if code := [text for name, text in fenced if re.fullmatch(language, name)]:
            found.setdefault(section.splitlines()[0], []).extend(code)
    return found


def blocks(page: str, language: str) -> dict[str, str]:
    """A page's code in this language below each heading."""
    return {heading: "".join(code) for heading, code in sections(page, language).items()}


def follow(block: str) -> None:
    """Runs each command, and those that `config init` prints. A comment `# prints TEXT` must be true."""
    for command in COMMAND.findall(block):
        output = execute(command)
        if expected := command.partition("# prints ")[2]:
            check(output.strip() == expected, f"it prints {expected}", output)
        if command.startswith("quorate config init"):
            follow("\n".join(line.strip() for line in output.splitlines() if line.startswith(" ")))


def execute(command: str) -> str:
    """Runs a command that must succeed, answers its question with yes, and keeps the variables that it exports."""
    print("$", command.splitlines()[0], flush=True)
    script = f"{command}\nstatus=$?; printf '\\0'; env; exit $status"
    done = subprocess.run(["bash", "-ec", script], input="yes\n", text=True, capture_output=True, check=False)
    output, _, variables = done.stdout.partition("\0")
    if done.returncode != 0:
        fail(f"exit code {done.returncode}\n{output}{done.stderr}")
    os.environ |= dict(re.findall(r"^(QUORATE_\w+)=(.*)", variables, re.MULTILINE))
    return output


def is_excerpt(shown: object, real: object) -> bool:
    """Whether JSON in the README is the real output, apart from omitted fields."""
    if isinstance(shown, dict) and isinstance(real, dict):
        return all(key in real and is_excerpt(value, real[key]) for key, value in shown.items())
    if isinstance(shown, list) and isinstance(real, list):
        return len(shown) == len(real) and all(map(is_excerpt, shown, real))
    return shown == real
