//! Traversal of the query tree.

use super::{
    Action, Body, ConflictTarget, Expr, Form, FromItem, Id, MergeAction, Query, Relation, Source, Statement,
};

/// Defines a reference to any node, and the traversal of its children. The shared and the mutable
/// traversal must visit the same nodes, so both come from this text.
macro_rules! define_node {
    ($(#[$doc:meta])* $node:ident, $iter:ident, $offsets:ident $(, $m:tt)?) => {
        $(#[$doc])*
        pub enum $node<'a> {
            Expr(&'a $($m)? Expr),
            Query(&'a $($m)? Query),
            From(&'a $($m)? FromItem),
            Relation(&'a $($m)? Relation),
            Statement(&'a $($m)? Statement),
        }

        impl<'a> $node<'a> {
            /// Calls `visit` with each direct child.
            pub fn for_each_child(self, visit: &mut dyn FnMut($node<'a>)) {
                macro_rules! exprs {
                    ($list:expr) => { for expr in $list { visit($node::Expr(expr)) } };
                }
                macro_rules! optional {
                    ($expr:expr) => { if let Some(expr) = $expr { visit($node::Expr(expr)) } };
                }
                macro_rules! assignments {
                    ($list:expr) => {
                        for one in $list {
                            exprs!([& $($m)? one.target, & $($m)? one.value]);
                        }
                    };
                }
                macro_rules! ctes {
                    ($list:expr) => {
                        for cte in $list {
                            visit($node::Statement(& $($m)? cte.statement));
                            exprs!(cte.cycle.$iter().flat_map(|cycle| cycle.values.$iter()));
                        }
                    };
                }
                match self {
                    $node::Expr(expr) => {
                        exprs!(& $($m)? expr.args);
                        if let Form::Subquery(subquery) = & $($m)? expr.form {
                            visit($node::Query(& $($m)? subquery.query));
                        }
                    }
                    $node::Query(query) => {
                        ctes!(& $($m)? query.with);
                        match & $($m)? query.body {
                            Body::Select(select) => {
                                select.from.$iter().for_each(|item| visit($node::From(item)));
                                exprs!(select.items.$iter().chain(& $($m)? select.filter));
                                exprs!(select.keys.$iter().chain(& $($m)? select.having));
                                exprs!(& $($m)? select.distinct_on);
                                for window in & $($m)? select.windows {
                                    exprs!(window.partition.$iter().chain(& $($m)? window.order));
                                    exprs!(window.frame.$iter().flat_map(|frame| frame.$offsets()));
                                }
                            }
                            Body::Values(rows) => exprs!(rows.$iter().flatten()),
                            Body::Set(first, links) => {
                                visit($node::Query(first));
                                links.$iter().for_each(|link| visit($node::Query(& $($m)? link.query)));
                            }
                            Body::Nested(inner) => visit($node::Query(inner)),
                        }
                        exprs!(query.order.$iter().chain(& $($m)? query.limit).chain(& $($m)? query.offset));
                    }
                    $node::From(FromItem::Relation(relation)) => visit($node::Relation(relation)),
                    $node::From(FromItem::Join(join)) => {
                        visit($node::From(& $($m)? join.left));
                        visit($node::From(& $($m)? join.right));
                        optional!(& $($m)? join.on);
                    }
                    $node::Relation(relation) => {
                        match & $($m)? relation.source {
                            Source::Table { sample: Some(sample), .. } => {
                                visit($node::Expr(& $($m)? sample.percentage));
                                optional!(& $($m)? sample.seed);
                            }
                            Source::Subquery { query, .. } | Source::View { query, .. } => visit($node::Query(query)),
                            Source::Functions { calls, .. } => exprs!(calls.$iter().map(|call| & $($m)? call.value)),
                            Source::JsonTable(table) => {
                                exprs!(& $($m)? table.args);
                                for path in & $($m)? table.paths {
                                    visit($node::Expr(& $($m)? path.path));
                                    exprs!(path.columns.$iter().flat_map(|(_, value)| value));
                                }
                            }
                            Source::Table { sample: None, .. } | Source::Cte(_) | Source::Transition(_) => {}
                        }
                        exprs!(& $($m)? relation.policies);
                    }
                    $node::Statement(Statement::Query(query)) => visit($node::Query(query)),
                    $node::Statement(Statement::Sequence { steps, .. }) => {
                        steps.$iter().for_each(|step| visit($node::Statement(step)));
                    }
                    $node::Statement(Statement::Modify(modify)) => {
                        ctes!(& $($m)? modify.with);
                        visit($node::Relation(& $($m)? modify.relation));
                        modify.from.$iter().for_each(|item| visit($node::From(item)));
                        exprs!(modify.filter.$iter().chain(& $($m)? modify.current_of));
                        match & $($m)? modify.action {
                            Action::Insert(insert, conflict) => {
                                assignments!(& $($m)? insert.assignments);
                                if let Some(conflict) = conflict {
                                    if let ConflictTarget::Key { keys, filter } = & $($m)? conflict.target {
                                        exprs!(keys.$iter().chain(filter));
                                    }
                                    assignments!(& $($m)? conflict.assignments);
                                    optional!(& $($m)? conflict.filter);
                                }
                            }
                            Action::Update(assignments) => assignments!(assignments),
                            Action::Delete => {}
                            Action::Merge(clauses) => {
                                for clause in clauses {
                                    optional!(& $($m)? clause.condition);
                                    match & $($m)? clause.action {
                                        MergeAction::Insert(insert) => assignments!(& $($m)? insert.assignments),
                                        MergeAction::Update(assignments) => assignments!(assignments),
                                        MergeAction::Nothing | MergeAction::Delete => {}
                                    }
                                }
                            }
                        }
                        exprs!(& $($m)? modify.returning);
                        if let Some(target) = & $($m)? modify.target {
                            exprs!(target.filters.$iter().flat_map(|filter| & $($m)? filter.condition));
                            exprs!(target.checks.$iter().map(|check| & $($m)? check.condition));
                        }
                    }
                }
            }
        }
    };
}

define_node! {
    /// A reference to any node.
    #[derive(Clone, Copy)]
    Node, iter, offsets
}

define_node! {
    /// A mutable reference to any node.
    NodeMut, iter_mut, offsets_mut, mut
}

impl<'a> Node<'a> {
    /// Calls `visit` with this node and, wherever it returns true, with the children.
    pub fn walk(self, visit: &mut dyn FnMut(Node<'a>) -> bool) {
        if visit(self) {
            self.for_each_child(&mut |child| child.walk(visit));
        }
    }

    /// Returns the first expression, also in subqueries, for which `test` holds.
    pub fn find(self, test: &mut dyn FnMut(&Expr) -> bool) -> Option<&'a Expr> {
        let mut found = None;
        self.walk(&mut |node| {
            if let Node::Expr(expr) = node
                && found.is_none()
                && test(expr)
            {
                found = Some(expr);
            }
            found.is_none()
        });
        found
    }

    /// Returns true if it reads the FROM item `relation`.
    pub fn reads(self, relation: Id) -> bool {
        self.find(&mut |expr| expr.form.relation() == Some(relation)).is_some()
    }
}

impl NodeMut<'_> {
    pub fn as_node(&self) -> Node<'_> {
        match self {
            NodeMut::Expr(expr) => Node::Expr(expr),
            NodeMut::Query(query) => Node::Query(query),
            NodeMut::From(item) => Node::From(item),
            NodeMut::Relation(relation) => Node::Relation(relation),
            NodeMut::Statement(statement) => Node::Statement(statement),
        }
    }

    pub fn reborrow(&mut self) -> NodeMut<'_> {
        match self {
            NodeMut::Expr(expr) => NodeMut::Expr(expr),
            NodeMut::Query(query) => NodeMut::Query(query),
            NodeMut::From(item) => NodeMut::From(item),
            NodeMut::Relation(relation) => NodeMut::Relation(relation),
            NodeMut::Statement(statement) => NodeMut::Statement(statement),
        }
    }

    /// Calls `visit` with every node, children first. What it puts in is not visited.
    pub fn walk(mut self, visit: &mut dyn FnMut(NodeMut<'_>)) {
        self.reborrow().for_each_child(&mut |child| child.walk(visit));
        visit(self);
    }

    /// Like [`NodeMut::walk`], for the expressions.
    pub fn for_each_expr(self, visit: &mut dyn FnMut(&mut Expr)) {
        self.walk(&mut |node| {
            if let NodeMut::Expr(expr) = node {
                visit(expr);
            }
        });
    }

    /// Replaces every [`Id`], both where it is declared and where it is used.
    pub fn map_ids(self, map: &mut dyn FnMut(Id) -> Id) {
        let mut set = |id: &mut Id| *id = map(*id);
        self.walk(&mut |node| match node {
            NodeMut::Expr(expr) => {
                if let Form::Column(id, _)
                | Form::WholeRow(id)
                | Form::JoinColumn(id, _)
                | Form::JoinRow(id, _)
                | Form::Aggregate { query: id, .. }
                | Form::Grouping(id) = &mut expr.form
                {
                    set(id);
                }
            }
            NodeMut::Query(query) => {
                set(&mut query.id);
                query.with.iter_mut().for_each(|cte| set(&mut cte.id));
                query.locking.iter_mut().flat_map(|clause| &mut clause.relations).for_each(&mut set);
            }
            NodeMut::From(FromItem::Join(join)) => set(&mut join.id),
            NodeMut::Relation(relation) => {
                set(&mut relation.id);
                if let Source::Cte(id) = &mut relation.source {
                    set(id);
                }
            }
            NodeMut::Statement(Statement::Modify(modify)) => {
                modify.with.iter_mut().for_each(|cte| set(&mut cte.id));
                modify.versions.iter_mut().flatten().for_each(|version| set(&mut version.id));
                if let Action::Insert(_, Some(conflict)) = &mut modify.action {
                    set(&mut conflict.excluded);
                }
            }
            NodeMut::From(_) | NodeMut::Statement(_) => {}
        });
    }
}

impl Expr {
    /// Returns the first subexpression outside of subqueries for which `test` holds.
    pub fn find(&self, test: &impl Fn(&Expr) -> bool) -> Option<&Expr> {
        if test(self) { Some(self) } else { self.args.iter().find_map(|arg| arg.find(test)) }
    }
}
