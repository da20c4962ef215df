//! Reads the section `constraints`.

use roxmltree::Node;

use crate::notes::{Notes, Place};

use super::resources::Resources;
use super::xml::{Cib, INFINITY, children, score};

/// The most resources that a tag stands for.
pub(super) const MAX_TAGGED: usize = 100;

/// A resource that a constraint names: its position among all, and the id that was used.
pub(super) type Named<'a> = (usize, &'a str);

/// A colocation or an order of two resources.
#[derive(Debug)]
pub(super) struct Pair<'a> {
    pub(super) id: &'a str,
    pub(super) at: Place,
    /// The one that starts first, or that the other one follows.
    pub(super) first: Named<'a>,
    pub(super) then: Named<'a>,
    pub(super) score: i64,
}

/// What a location depends on.
#[derive(Debug)]
pub(super) enum Where<'a> {
    Node(&'a str),
    /// A rule about this attribute of the nodes.
    Attribute(&'a str),
    OtherRule,
}

#[derive(Debug)]
pub(super) struct Location<'a> {
    pub(super) id: &'a str,
    pub(super) at: Place,
    pub(super) resource: usize,
    pub(super) condition: Where<'a>,
    pub(super) score: i64,
}

#[derive(Debug, Default)]
pub(super) struct Constraints<'a> {
    pub(super) colocations: Vec<Pair<'a>>,
    pub(super) orders: Vec<Pair<'a>>,
    pub(super) locations: Vec<Location<'a>>,
}

pub(super) fn read<'a>(
    cib: &Cib<'a>,
    section: Node<'a, 'a>,
    resources: &Resources<'a>,
    notes: &mut Notes,
) -> Constraints<'a> {
    let mut all = Constraints::default();
    notes.enter(&cib.file);
    for node in section.children().filter(|node| node.tag_name().name().starts_with("rsc_")) {
        let (tag, id, at) =
            (node.tag_name().name(), node.attribute("id").unwrap_or_default(), cib.place(node));
        let named = |keys: &[&str]| {
            let in_sets = node
                .descendants()
                .filter(|n| n.has_tag_name("resource_ref"))
                .filter_map(|n| n.attribute("id"));
            let ids = keys.iter().filter_map(|key| node.attribute(*key)).chain(in_sets);
            // A tag stands for its resources.
            let ids =
                ids.flat_map(|id| match cib.find(id).filter(|found| found.has_tag_name("tag")) {
                    Some(tag) => children(tag, "obj_ref")
                        .take(MAX_TAGGED)
                        .filter_map(|n| n.attribute("id"))
                        .collect(),
                    None => vec![id],
                });
            ids.filter_map(|id| Some((*resources.by_id.get(id)?, id))).collect::<Vec<Named<'a>>>()
        };
        let pairs = |named: Vec<Named<'a>>, score: i64| {
            let pair =
                |two: &[Named<'a>]| Pair { id, at: at.clone(), first: two[0], then: two[1], score };
            named.windows(2).map(pair).collect::<Vec<_>>()
        };
        let given = node.descendants().find_map(|node| node.attribute("score")).map(score);
        let before = all.colocations.len() + all.orders.len() + all.locations.len();
        match tag {
            "rsc_colocation" => {
                all.colocations.extend(pairs(named(&["with-rsc", "rsc"]), given.unwrap_or(0)));
            }
            "rsc_order" => {
                let is_optional = node.attribute("kind").is_some_and(|kind| kind != "Mandatory")
                    || given == Some(0);
                all.orders.extend(pairs(
                    named(&["first", "then"]),
                    if is_optional { 0 } else { INFINITY },
                ));
            }
            "rsc_location" => {
                for (resource, _) in named(&["rsc"]) {
                    all.locations.extend(locations(node, &at, resource));
                }
            }
            _ => {}
        }
        if all.colocations.len() + all.orders.len() + all.locations.len() == before {
            notes.left_out(&at, format!("{id}: vipd has nothing like this constraint"));
        } else {
            notes.converted(&at, tag);
        }
    }
    all
}

fn locations<'a>(node: Node<'a, 'a>, at: &Place, resource: usize) -> Vec<Location<'a>> {
    let (id, given) = (node.attribute("id").unwrap_or_default(), node.attribute("score"));
    let plain = node.attribute("node").map(|name| (Where::Node(name), given.map_or(0, score)));
    let all = plain.into_iter().chain(children(node, "rule").map(rule));
    all.map(|(condition, score)| Location { id, at: at.clone(), resource, condition, score })
        .collect()
}

fn rule<'a>(rule: Node<'a, 'a>) -> (Where<'a>, i64) {
    let parts: Vec<_> = rule.children().filter(Node::is_element).collect();
    let attribute = parts.first().and_then(|part| part.attribute("attribute"));
    let condition = match (attribute, &parts[..]) {
        (Some("#uname"), [only]) if only.attribute("operation") == Some("eq") => {
            Where::Node(only.attribute("value").unwrap_or_default())
        }
        (Some(name), _) if parts.iter().all(|part| part.attribute("attribute") == attribute) => {
            Where::Attribute(name)
        }
        _ => Where::OtherRule,
    };
    (condition, rule.attribute("score").map_or(0, score))
}
