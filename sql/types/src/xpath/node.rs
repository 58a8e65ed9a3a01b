//! The data model of XPath (section 5 of the recommendation), and the serialization of nodes.

use roxmltree::{Attribute, Node};

use super::parse::NodeTest;
use super::{escape, invalid};
use crate::Result;
use crate::interrupt::{self, Interruptible};

/// A node of the tree, or an attribute of one with its position.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub node: Node<'a, 'a>,
    attribute: Option<(usize, Attribute<'a, 'a>)>,
}

impl<'a> Item<'a> {
    pub fn new(node: Node<'a, 'a>) -> Item<'a> {
        Item { node, attribute: None }
    }

    /// Returns a key that sorts in document order.
    pub fn order(&self) -> (usize, Option<usize>) {
        (self.node.id().get_usize(), self.attribute.map(|(position, _)| position))
    }

    /// Returns the items on an axis, the nearest first.
    pub fn axis(self, axis: &str) -> Result<Vec<Item<'a>>> {
        let (node, is_node) = (self.node, self.attribute.is_none());
        let ancestors = node.ancestors().skip(is_node.into());
        let nodes: Box<dyn Iterator<Item = Node<'a, 'a>> + 'a> = match axis {
            "parent" => Box::new(ancestors.take(1)),
            "ancestor" | "ancestor-or-self" => Box::new(ancestors),
            "following" => Box::new(
                node.ancestors()
                    .flat_map(|above| above.next_siblings().skip(1))
                    .flat_map(|next| next.descendants()),
            ),
            "preceding" => Box::new(
                node.ancestors()
                    .flat_map(|above| above.prev_siblings().skip(1))
                    .flat_map(|next| next.descendants().rev()),
            ),
            _ if !is_node || axis == "self" => Box::new(std::iter::empty()),
            "child" => Box::new(node.children()),
            "descendant" | "descendant-or-self" => Box::new(node.descendants().skip(1)),
            "following-sibling" => Box::new(node.next_siblings().skip(1)),
            "preceding-sibling" => Box::new(node.prev_siblings().skip(1)),
            "attribute" => {
                return Ok(node
                    .attributes()
                    .enumerate()
                    .map(|found| Item { node, attribute: Some(found) })
                    .collect());
            }
            _ => return Err(invalid()),
        };
        Ok(axis
            .ends_with("self")
            .then_some(self)
            .into_iter()
            .chain(nodes.interruptible().map(Item::new))
            .collect())
    }

    pub fn passes(&self, test: &NodeTest<'_>, axis: &str) -> bool {
        match *test {
            NodeTest::Type("node", _) => true,
            NodeTest::Type("text", _) => self.node.is_text(),
            NodeTest::Type("comment", _) => self.node.is_comment(),
            NodeTest::Type(_, target) => {
                self.node.is_pi() && target.is_none_or(|name| name == self.local_name())
            }
            _ if !self.node.is_element() || self.attribute.is_some() != (axis == "attribute") => false,
            NodeTest::Name(uri, "*") => uri.is_none() || uri == self.namespace(),
            NodeTest::Name(uri, name) => uri == self.namespace() && name == self.local_name(),
        }
    }

    pub fn local_name(&self) -> &'a str {
        match (self.attribute, self.node.pi()) {
            (Some((_, attribute)), _) => attribute.name(),
            (_, Some(instruction)) => instruction.target,
            _ => self.node.tag_name().name(),
        }
    }

    pub fn namespace(&self) -> Option<&'a str> {
        let uri =
            self.attribute.map_or(self.node.tag_name().namespace(), |(_, attribute)| attribute.namespace());
        uri.filter(|uri| !uri.is_empty())
    }

    /// Returns the name as it is written, with its prefix.
    pub fn name(&self) -> &'a str {
        let start = match self.attribute {
            Some((_, attribute)) => attribute.range().start,
            None if self.node.is_element() => self.node.range().start + 1,
            None => return self.local_name(),
        };
        let rest = self.node.document().input_text().get(start..).unwrap_or_default();
        rest.split(|c: char| c.is_ascii_whitespace() || "=/>".contains(c)).next().unwrap_or_default()
    }

    pub fn string_value(&self) -> String {
        match (self.attribute, self.node.pi()) {
            (Some((_, attribute)), _) => attribute.value().to_owned(),
            (_, Some(instruction)) => instruction.value.unwrap_or_default().to_owned(),
            _ if self.node.is_comment() => self.node.text().unwrap_or_default().to_owned(),
            _ => self
                .node
                .descendants()
                .interruptible()
                .filter(Node::is_text)
                .filter_map(|node| node.text())
                .collect(),
        }
    }

    /// Appends the item as XML. The outermost element also declares the inherited namespaces that
    /// it uses.
    pub fn write(&self, is_outermost: bool, out: &mut String) -> Result<()> {
        interrupt::checkpoint();
        let node = self.node;
        if self.attribute.is_some() || node.is_text() {
            escape(&self.string_value(), out);
        } else if node.is_root() {
            for child in node.children() {
                Item::new(child).write(true, out)?;
                out.push('\n');
            }
        } else if !node.is_element() {
            out.push_str(node.document().input_text().get(node.range()).unwrap_or_default());
        } else {
            self.write_start_tag(is_outermost, out)?;
            if node.has_children() {
                out.push('>');
                for child in node.children() {
                    Item::new(child).write(false, out)?;
                }
                out.extend(["</", self.name(), ">"]);
            } else {
                out.push_str("/>");
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn write_start_tag(&self, is_outermost: bool, out: &mut String) -> Result<()> {
        out.extend(["<", self.name()]);
        let mut write_attribute = |name: &str, value: &str| {
            let mut escaped = String::new();
            escape(value, &mut escaped);
            let escaped = escaped.replace('"', "&quot;").replace('\n', "&#10;").replace('\t', "&#9;");
            out.extend([" ", name, "=\"", escaped.as_str(), "\""]);
        };
        for namespace in self.node.namespaces().interruptible() {
            let (prefix, uri) = (namespace.name(), Some(namespace.uri()));
            let is_inherited =
                self.node.parent().is_some_and(|parent| parent.lookup_namespace_uri(prefix) == uri);
            let is_used = || {
                self.node.descendants().interruptible().any(|node| {
                    node.tag_name().namespace() == uri
                        || node.attributes().any(|found| found.namespace() == uri)
                })
            };
            if !is_inherited || is_outermost && is_used() {
                let name = prefix.map_or_else(|| "xmlns".to_owned(), |prefix| format!("xmlns:{prefix}"));
                write_attribute(&name, namespace.uri());
            }
        }
        for attribute in self.axis("attribute")? {
            write_attribute(attribute.name(), &attribute.string_value());
        }
        Ok(())
    }
}
