//! Roles, their scopes, and the permissions that requests require.

use std::fmt;

use super::pattern::matches;

/// A caller's role. Each role includes the permissions of the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// View the cluster, tasks and task events, but not run output.
    Read,
    /// Run, enable, disable and cancel tasks, view run output, and make the leader step down.
    Operate,
    /// Full access: create and delete tasks, manage Terraform state, tokens and keys, and remove agents.
    Admin,
}

impl Role {
    /// Returns the role's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Operate => "operate",
            Self::Admin => "admin",
        }
    }

    /// Parses a role name.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Read, Self::Operate, Self::Admin].into_iter().find(|role| role.as_str() == text)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The tasks that a role applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskSelector {
    /// All tasks and all non-task requests.
    All,
    /// Tasks whose names match one of these patterns.
    Matching(Vec<String>),
}

impl TaskSelector {
    /// Creates a selector from patterns. An empty list selects all tasks.
    pub fn new(patterns: Vec<String>) -> Self {
        if patterns.is_empty() { Self::All } else { Self::Matching(patterns) }
    }

    /// Returns the patterns, or an empty slice if all tasks are selected.
    pub fn patterns(&self) -> &[String] {
        match self {
            Self::All => &[],
            Self::Matching(patterns) => patterns,
        }
    }

    fn includes(&self, task: &str) -> bool {
        match self {
            Self::All => true,
            Self::Matching(patterns) => patterns.iter().any(|pattern| matches(pattern, task)),
        }
    }
}

/// A role restricted to a set of tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopedRole {
    /// The granted role.
    pub role: Role,
    /// The tasks that the role applies to.
    pub tasks: TaskSelector,
}

impl ScopedRole {
    /// Creates a role without a task restriction.
    pub fn all(role: Role) -> Self {
        Self { role, tasks: TaskSelector::All }
    }

    fn covers(&self, required: &RequiredPermission) -> bool {
        let is_in_scope = match &required.scope {
            Scope::Any => true,
            Scope::Task(task) => self.tasks.includes(task),
            Scope::Global => self.tasks == TaskSelector::All,
        };
        self.role >= required.role && is_in_scope
    }
}

impl fmt::Display for ScopedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tasks {
            TaskSelector::All => write!(f, "the {} role", self.role),
            TaskSelector::Matching(patterns) => {
                write!(f, "the {} role for tasks {}", self.role, patterns.join(", "))
            }
        }
    }
}

/// The scope of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The request involves no task, or returns a list filtered to the caller's tasks. A task-scoped role is
    /// sufficient.
    Any,
    /// The request involves only the named task.
    Task(String),
    /// The request goes beyond individual tasks. A task-scoped role is not sufficient.
    Global,
}

/// The permission that a request requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The minimum role.
    pub role: Role,
    /// The scope that the role must include.
    pub scope: Scope,
    /// Whether to ignore the permissions granted to anonymous callers.
    pub requires_identity: bool,
}

impl RequiredPermission {
    /// Requires `role` for `scope`.
    pub fn new(role: Role, scope: Scope) -> Self {
        Self { role, scope, requires_identity: false }
    }

    /// Additionally requires the permission to come from the caller's own identity, not from anonymous access.
    #[must_use]
    pub fn require_identity(self) -> Self {
        Self { requires_identity: true, ..self }
    }
}

impl fmt::Display for RequiredPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scope {
            Scope::Any => write!(f, "the {} role", self.role),
            Scope::Task(task) => write!(f, "the {} role for task {task}", self.role),
            Scope::Global => write!(f, "the {} role for all tasks", self.role),
        }
    }
}

/// A caller's effective permissions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScopedRoles {
    /// Permissions granted to all callers, including anonymous ones.
    pub(super) anonymous: Vec<ScopedRole>,
    /// Permissions granted to the caller's identity.
    pub(super) identity_roles: Vec<ScopedRole>,
}

impl ScopedRoles {
    /// Returns full permissions, for use where no token is required.
    pub fn unrestricted() -> Self {
        Self { anonymous: vec![ScopedRole::all(Role::Admin)], identity_roles: vec![ScopedRole::all(Role::Admin)] }
    }

    /// Lowers every role to `read`.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        for scoped_role in self.anonymous.iter_mut().chain(&mut self.identity_roles) {
            scoped_role.role = Role::Read;
        }
        self
    }

    /// Returns the permissions granted to the caller's identity.
    pub fn identity_roles(&self) -> &[ScopedRole] {
        &self.identity_roles
    }

    fn all_roles(&self) -> impl Iterator<Item = &ScopedRole> {
        self.anonymous.iter().chain(&self.identity_roles)
    }

    /// Whether these permissions satisfy `required`.
    pub fn allows(&self, required: &RequiredPermission) -> bool {
        if required.requires_identity {
            self.identity_roles.iter().any(|scoped_role| scoped_role.covers(required))
        } else {
            self.all_roles().any(|role| role.covers(required))
        }
    }

    /// Whether the caller has at least `role` for `task`.
    pub fn allows_task(&self, role: Role, task: &str) -> bool {
        self.all_roles().any(|scoped_role| scoped_role.role >= role && scoped_role.tasks.includes(task))
    }

    /// Whether the caller has at least this role without a task pattern.
    pub fn has_for_all_tasks(&self, role: Role) -> bool {
        self.all_roles().any(|scoped_role| scoped_role.role >= role && scoped_role.tasks == TaskSelector::All)
    }
}

impl fmt::Display for ScopedRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut descriptions: Vec<String> = self.all_roles().map(ToString::to_string).collect();
        descriptions.dedup();
        if descriptions.is_empty() { f.write_str("no role") } else { f.write_str(&descriptions.join(" and ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 3] = [Role::Read, Role::Operate, Role::Admin];

    fn roles(own: &[(Role, &[&str])]) -> ScopedRoles {
        let scoped_role = |(role, tasks): &(Role, &[&str])| ScopedRole {
            role: *role,
            tasks: TaskSelector::new(tasks.iter().map(|task| (*task).to_owned()).collect()),
        };
        ScopedRoles { anonymous: Vec::new(), identity_roles: own.iter().map(scoped_role).collect() }
    }

    /// Checks every role, scoped and unscoped, against every required permission.
    #[test]
    fn each_role_has_exactly_its_permissions() {
        let scopes = [Scope::Any, Scope::Task("web-1".to_owned()), Scope::Task("db".to_owned()), Scope::Global];
        for has in ROLES {
            for (limit, is_in_scope) in [(&[][..], [true; 4]), (&["web-*"][..], [true, true, false, false])] {
                for needs in ROLES {
                    for (scope, is_in_scope) in scopes.iter().zip(is_in_scope) {
                        for named in [false, true] {
                            let required =
                                RequiredPermission { role: needs, scope: scope.clone(), requires_identity: named };
                            let allowed = roles(&[(has, limit)]).allows(&required);
                            assert_eq!(
                                allowed,
                                has >= needs && is_in_scope,
                                "{has} for {limit:?} against {required:?}"
                            );
                        }
                    }
                }
            }
        }
        for required in [
            RequiredPermission::new(Role::Read, Scope::Any),
            RequiredPermission::new(Role::Read, Scope::Any).require_identity(),
        ] {
            assert!(!ScopedRoles::default().allows(&required) && ScopedRoles::unrestricted().allows(&required));
        }
    }

    #[test]
    fn a_task_scoped_role_does_not_apply_to_other_tasks() {
        let mixed = roles(&[(Role::Read, &[]), (Role::Operate, &["web-*"])]);
        let task = |role, task: &str| mixed.allows(&RequiredPermission::new(role, Scope::Task(task.to_owned())));
        assert!(task(Role::Operate, "web-1") && task(Role::Read, "db") && !task(Role::Operate, "db"));
        assert!(!mixed.allows(&RequiredPermission::new(Role::Operate, Scope::Global)));
        assert!(mixed.allows(&RequiredPermission::new(Role::Read, Scope::Global)));
        assert!(
            !mixed.has_for_all_tasks(Role::Operate) && roles(&[(Role::Operate, &[])]).has_for_all_tasks(Role::Operate)
        );
        assert!(mixed.allows_task(Role::Operate, "web-1") && !mixed.allows_task(Role::Operate, "db"));
    }

    #[test]
    fn anonymous_roles_do_not_apply_when_an_identity_is_required() {
        let anybody = ScopedRoles {
            anonymous: vec![ScopedRole::all(Role::Admin)],
            identity_roles: vec![ScopedRole::all(Role::Read)],
        };
        let required = RequiredPermission::new(Role::Admin, Scope::Global);
        assert!(anybody.allows(&required) && !anybody.allows(&required.require_identity()));
    }

    #[test]
    fn a_missing_permission_is_reported() {
        assert_eq!(
            RequiredPermission::new(Role::Operate, Scope::Task("web".to_owned())).to_string(),
            "the operate role for task web"
        );
        assert_eq!(RequiredPermission::new(Role::Admin, Scope::Global).to_string(), "the admin role for all tasks");
        assert_eq!(roles(&[(Role::Read, &["a", "b-*"])]).to_string(), "the read role for tasks a, b-*");
        assert_eq!(ScopedRoles::default().to_string(), "no role");
        assert_eq!(ROLES.map(|role| Role::parse(role.as_str())), ROLES.map(Some));
    }
}
