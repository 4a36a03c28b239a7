//! The backend that a service gets in a call of `@all`: its template, its text and its pool.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::backend::{Backend, GENERATED_PREFIX, Origin};
use super::ids::RunningIds;
use super::input::{self, Input, Instance, Pool};
use super::template::{PLACEHOLDER, Template, is_name};
use super::text::{digest, quoted, summarize, to_json};

/// The templates that a call needs, by name.
pub(crate) type Templates = BTreeMap<String, Template>;

#[derive(Debug)]
pub(crate) struct Service<'a> {
    /// As its instances spell it.
    pub(crate) name: String,
    pub(crate) backend_name: String,
    pub(crate) path: PathBuf,
    /// Sorted by key.
    pub(crate) instances: Vec<&'a Instance>,
    pub(crate) header: Header,
    /// What the service has without a reload, unless it has no file.
    pub(crate) current: Option<PooledBackend>,
    pub(crate) draft: Option<Draft<'a>>,
}

/// The first line of a generated file. If that line is damaged, the file belongs to no task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) task: String,
    pub(crate) template: String,
}

/// A backend, and the servers that it should have.
#[derive(Debug, Clone)]
pub(crate) struct PooledBackend {
    pub(crate) backend: Backend,
    pub(crate) pool: Pool,
}

/// A backend as its template generates it now. It is not saved yet.
#[derive(Debug, Clone)]
pub(crate) struct Draft<'a> {
    pub(crate) template: &'a Template,
    pub(crate) backend: Backend,
    pub(crate) pool: Pool,
}

/// A fault of a service, or of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The service's name, or the file's path.
    pub(crate) subject: String,
    pub(crate) reason: String,
}

impl<'a> Service<'a> {
    pub(crate) fn new(name: &str, instances: Vec<&'a Instance>, directory: &Path) -> Result<Self, String> {
        if !is_name(name) {
            return Err(
                "a service name must have 1 to 128 ASCII letters, digits, `.`, `-` and `_`. Rename it".to_owned()
            );
        }
        let backend_name = format!("svc.{}", name.to_ascii_lowercase());
        let path = directory.join(format!("{backend_name}.cfg"));
        let header = Header::default();
        Ok(Self { name: name.to_owned(), backend_name, path, instances, header, current: None, draft: None })
    }

    /// Takes the text of the service's file.
    pub(crate) fn load(&mut self, text: String) -> Result<(), String> {
        let mut backend = Backend::from_file(&self.backend_name, &self.path, text, Origin::Template)?;
        self.header = serde_json::from_str(backend.lines[0].trim_prefix(GENERATED_PREFIX)).unwrap_or_default();
        backend.marks_additions = true;
        self.current = Some(PooledBackend { backend, pool: Pool::new() });
        Ok(())
    }

    /// Returns the templates among which [`Self::plan`] chooses.
    pub(crate) fn template_names(&self) -> impl Iterator<Item = &str> {
        self.usable().map(|instance| instance.template.as_str()).chain([self.header.template.as_str()])
    }

    /// Takes over the file, and sets the pool and the draft.
    pub(crate) fn plan(&mut self, input: &Input, templates: &'a Templates) -> Vec<Problem> {
        let chosen = self.choose_template(templates);
        let mut errors = input::problems(self.instances.iter().copied());
        errors.extend(self.usable().filter(|instance| instance.template != chosen.name).map(|instance| {
            let [key, named, chosen] = [&instance.key, &instance.template, &chosen.name].map(|name| quoted(name));
            format!("instance {key} names the template {named}, but others name {chosen}. Give all the same")
        }));
        let mut problems = Vec::from_iter(summarize(&errors, "instances have errors").map(|error| self.problem(error)));
        self.header.task.clone_from(&input.task);
        match self.render(chosen) {
            Ok(backend) => {
                if self.has_text_of(&backend) {
                    self.header.template.clone_from(&chosen.name);
                }
                self.draft = Some(Draft { template: chosen, backend, pool: self.pool_with(&chosen.name, input) });
            }
            // A backend without instances keeps its text, so an unused template can be deleted.
            Err(_) if self.usable().next().is_none() => {}
            Err(reason) if chosen.name == self.header.template => problems.push(Problem::of_file(&chosen.path, reason)),
            Err(reason) => problems.push(self.problem(reason)),
        }
        let pool = self.pool_with(&self.header.template, input);
        if let Some(current) = &mut self.current {
            current.backend.lines[0] = self.header.line();
            current.set_pool(pool);
        }
        problems
    }

    /// Whether the service's file has the same text as this backend, apart from the header and the servers.
    pub(crate) fn has_text_of(&self, backend: &Backend) -> bool {
        self.current.as_ref().is_some_and(|current| current.backend.lines[1..] == backend.lines[1..])
    }

    pub(crate) fn problem(&self, reason: String) -> Problem {
        Problem { subject: self.name.clone(), reason }
    }

    fn usable(&self) -> impl Iterator<Item = &'a Instance> {
        self.instances.iter().copied().filter(|instance| instance.server.is_ok())
    }

    /// A backend keeps its template while an instance names it, and then gets the one that most instances name.
    fn choose_template(&self, templates: &'a Templates) -> &'a Template {
        let mut votes = BTreeMap::<&str, usize>::new();
        for instance in self.usable() {
            *votes.entry(&instance.template).or_default() += 1;
        }
        let rank = |(name, count): (&&'_ str, &usize)| {
            (*name != self.header.template, Reverse(*count), !templates[*name].exists)
        };
        &templates[votes.iter().min_by_key(|vote| rank(*vote)).map_or(&*self.header.template, |(name, _)| name)]
    }

    /// Returns the instances that name this template, and the others that are already in the pool.
    fn pool_with(&self, template: &str, input: &Input) -> Pool {
        let none = BTreeMap::new();
        let previous = self.current.as_ref().map_or(&none, |current| &current.backend.previous);
        let is_member = |instance: &&Instance| {
            instance.template == template || instance.server.as_ref().is_ok_and(|server| previous.contains_key(server))
        };
        let pool = input::pool(self.usable().filter(is_member), input);
        // A mistake in every registration leaves the pool as it is.
        if pool.is_empty() && !self.instances.is_empty() {
            return previous.keys().map(|server| (server.clone(), None)).collect();
        }
        pool
    }

    fn render(&self, template: &Template) -> Result<Backend, String> {
        let source = template.path.display();
        let body = template.text.as_ref()?.replace(PLACEHOLDER, &self.name.to_ascii_lowercase());
        let current = self.current.as_ref().map(|current| &current.backend);
        let has_options = |backend: &Backend| backend.lines.iter().skip(2).any(|line| !line.trim().is_empty());
        // A copy that was cut short would otherwise remove the checks of every backend.
        if body.trim().is_empty() && template.name == self.header.template && current.is_some_and(has_options) {
            return Err(format!("{source} is empty. Copy it again. To remove all its options, leave a comment in it"));
        }
        let header = Header { task: self.header.task.clone(), template: template.name.clone() };
        let text = format!("{}backend {}\n{body}", header.line(), self.backend_name);
        let mut backend = Backend::parse(&self.backend_name, &self.path, &text, &template.path)?;
        if let Some(server) = backend.previous.keys().next() {
            return Err(format!("{source} names a server {server}, like an instance. Give it another name"));
        }
        backend.previous = current.map_or_default(|current| current.previous.clone());
        backend.marks_additions = true;
        Ok(backend)
    }
}

impl Header {
    fn line(&self) -> String {
        format!("{GENERATED_PREFIX} {}\n", to_json(self))
    }
}

impl PooledBackend {
    pub(crate) fn set_pool(&mut self, pool: Pool) {
        self.backend.set_servers(&pool, &RunningIds::new());
        self.pool = pool;
    }
}

impl Draft<'_> {
    /// Returns the `backend` line and the template's lines.
    pub(crate) fn section(&self) -> &[String] {
        &self.backend.lines[1..]
    }

    /// Identifies the text, apart from the header and the servers.
    pub(crate) fn digest(&self) -> String {
        digest(&self.section().concat())
    }
}

impl Problem {
    pub(crate) fn of_file(path: &Path, reason: String) -> Self {
        Self { subject: path.display().to_string(), reason }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::input::tests::input_of;
    use crate::plan::template::Content;

    const SAVED: &str = "# quorate-haproxy @all {\"task\": \"lb\", \"template\": \"tls\"}\nbackend svc.web\n    # tls\n\
                         \x20   server ::1:2 ::1:2 id 2\n    server ::1:3 ::1:3 id 3\n";

    /// Returns templates with these texts. One without a text is missing.
    pub(crate) fn templates(texts: &[(&str, Option<&str>)]) -> Templates {
        let template = |(name, text): &(&str, Option<&str>)| {
            let content = text.map_or(Content::Missing, |text| Content::Text(text.to_owned()));
            ((*name).to_owned(), Template::new(name, format!("{name}.cfg").into(), |_| content))
        };
        texts.iter().map(template).collect()
    }

    /// Returns the drafts that the template `default` gives these services.
    pub(crate) fn drafts<'a>(services: &[String], templates: &'a Templates) -> Vec<Draft<'a>> {
        let draft = |name: &String| {
            let template = &templates["default"];
            let backend = Service::new(name, Vec::new(), Path::new("")).unwrap().render(template).unwrap();
            Draft { template, backend, pool: Pool::new() }
        };
        services.iter().map(draft).collect()
    }

    /// Plans `web` with the file [`SAVED`], for instances with these templates and ports. Returns the draft's template
    /// and ports, the current ports, and the subjects of the problems.
    fn plan(instances: &[(&str, u16)], tls: Option<&str>) -> String {
        let instance = |(template, port): &(&str, u16)| json!({"address": "::1", "port": port, "meta": {"haproxy-template": template}});
        let input = input_of(instances.iter().map(instance));
        let templates = templates(&[("tls", tls), ("default", Some("# default")), ("absent", None)]);
        let mut service = Service::new("Web", input.instances.iter().collect(), Path::new("")).unwrap();
        service.load(SAVED.to_owned()).unwrap();
        let subjects: Vec<_> = service.plan(&input, &templates).into_iter().map(|problem| problem.subject).collect();
        let ports = |pool: &Pool| pool.keys().map(|server| server.trim_prefix("::1:")).collect::<String>();
        let draft = service.draft.map_or_default(|draft| format!("{} {}", draft.template.name, ports(&draft.pool)));
        format!("{draft}; {}; {}", ports(&service.current.unwrap().pool), subjects.join(" "))
    }

    #[test]
    fn one_instance_keeps_the_template_and_others_stay_only_if_they_are_in_the_pool() {
        let instances = [("default", 1), ("tls", 2), ("default", 3), ("default", 4)];
        assert_eq!(plan(&instances, Some("    # tls")), "tls 23; 23; Web");
    }

    #[test]
    fn the_majority_selects_the_next_template_and_in_a_tie_one_that_exists() {
        assert_eq!(plan(&[("absent", 6), ("default", 7)], Some("    # tls")), "default 7; 23; Web");
        assert_eq!(plan(&[("absent", 5), ("absent", 6), ("default", 7)], Some("    # tls")), "; 23; Web Web");
    }

    #[test]
    fn a_fault_of_the_template_in_use_is_reported_by_its_path_and_the_pool_still_changes() {
        for text in [None, Some(" \n"), Some("backend x"), Some("frontend more"), Some("server ::1:9 ::1:9")] {
            assert_eq!(plan(&[("tls", 4)], text), "; 4; tls.cfg", "{text:?}");
        }
    }

    #[test]
    fn a_service_without_instances_is_emptied_and_misses_no_template() {
        assert_eq!(plan(&[], None), "; ; ");
    }

    #[test]
    fn a_mistake_in_every_registration_keeps_the_pool() {
        assert_eq!(plan(&[("tls", 0)], Some("    # tls")), "tls 23; 23; Web");
    }

    #[test]
    fn a_name_that_is_unsafe_in_a_path_or_a_command_gets_no_backend() {
        for name in ["", "my shop", "../main", "a\nb", "café", "\u{212a}ey", "a;b", "a:b", &"x".repeat(129)] {
            assert!(Service::new(name, Vec::new(), Path::new("")).is_err(), "{name:?}");
        }
    }
}
