//! Mutates shapes in every input format, and computes with those that are accepted. Invalid input
//! must give an error, never a panic. The test is in this crate because it has the GeoJSON parser.

use std::sync::atomic::{AtomicBool, Ordering};

use cairn_kv::sim::SimRng;
use cairn_sql_spatial::buffer::{Style, buffer};
use cairn_sql_spatial::index::Space;
use cairn_sql_spatial::overlay::{Operation, dissolve, overlay};
use cairn_sql_spatial::relate::{Predicate, common_point, holds, matrix};
use cairn_sql_spatial::sphere::{self, Spheroid};
use cairn_sql_spatial::text::{self, Format};
use cairn_sql_spatial::{Coord, Shape, edit, measure, validity, wkb, wkt};
use cairn_sql_types::spatial::{decode, parse};
use cairn_sql_types::{TextContext, TypeKind, read_binary};

/// `CAIRN_CASES` overrides it, for a longer search.
const CASES: u64 = 2000;

const SHAPES: [&str; 9] = [
    "POINT(1 2)",
    "LINESTRING(0 0,4 4,4 0,0 4)",
    "POLYGON((0 0,4 0,2 3,0 0))",
    "POLYGON((0 0,6 0,6 6,0 6,0 0),(1 1,3 1,2 4,1 1))",
    "MULTIPOINT(1 1,2 3,EMPTY)",
    "MULTILINESTRING((0 0,2 2),(2 2,5 1,3 3))",
    "MULTIPOLYGON(((0 0,2 0,2 2,0 0)),((3 3,5 3,5 5,3 3)))",
    "GEOMETRYCOLLECTION(POINT(5 5),LINESTRING(0 1,6 1),GEOMETRYCOLLECTION(POLYGON((1 0,4 2,1 3,1 0))))",
    "POLYGON EMPTY",
];

/// Coordinates and distances. Small integers make shapes touch, cross and collapse.
const NUMBERS: [f64; 18] = [
    0.,
    -0.,
    1.,
    2.,
    3.,
    4.,
    -1.,
    0.1,
    1. + f64::EPSILON,
    90.,
    -90.,
    180.,
    1e15,
    1e100,
    -1e100,
    1e-9,
    1e-300,
    5e-324,
];

const FRAGMENTS: [&[u8]; 12] =
    [b"(", b")", b"[", b"]", b",", b"-", b"e99", b"NaN", b" EMPTY", b"\0", b"\xff\xff\xff\x7f", b"\xf8\x7f"];

const STYLES: [&str; 3] = ["quad_segs=2", "endcap=flat join=bevel", "endcap=square join=mitre"];

/// Also reveals the panics of a library, which an operation would catch and report as an error.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

#[test]
fn mutated_shapes_cause_no_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        report(panic);
    }));
    let cases = std::env::var("CAIRN_CASES").map_or(CASES, |cases| cases.parse().unwrap());
    let (mut rejected, mut failures) = (0, Vec::new());
    for seed in 0..cases {
        let rng = SimRng::new(seed);
        let kind = if rng.one_in(4) { TypeKind::Geography } else { TypeKind::Geometry };
        let mut accepted = || loop {
            match mutated_shape(&rng, kind) {
                Some(shape) => break shape,
                None => rejected += 1,
            }
        };
        let (a, b, distance) = (accepted(), accepted(), *rng.choose(&NUMBERS));
        let style = Style::parse(rng.choose::<&str>(&STYLES)).unwrap();
        let compute = if kind == TypeKind::Geometry { compute_in_plane } else { compute_on_earth };
        // The hook records the panic, so that the assertion can name the input.
        let _ = std::panic::catch_unwind(|| compute(&a, &b, distance, style));
        if HAS_PANICKED.swap(false, Ordering::Relaxed) {
            let [a, b] = [a, b].map(|shape| text::write(&shape, Format::Wkt, usize::MAX));
            failures.push(format!("seed {seed}: {a}; {b}; {distance:e}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(rejected > cases, "only {rejected} inputs were invalid");
}

#[test]
fn the_sign_of_zero_does_not_affect_relations() {
    let [a, b] = ["LINESTRING(0 0,1 1)", "LINESTRING(-0 0,1 0)"].map(|text| wkt::read(text).unwrap().shape);
    assert_eq!(matrix(&a, &b).unwrap(), "FF1F00102");
}

/// Changes the coordinates of a valid shape, then the bytes of its encoding, and parses those.
fn mutated_shape(rng: &SimRng, kind: TypeKind) -> Option<Shape> {
    // Equal coordinates stay equal, so that rings stay closed.
    let replace = |n: u8| if rng.one_in(5) { *rng.choose(&NUMBERS) } else { n.into() };
    let [xs, ys]: [Vec<f64>; 2] = [(); 2].map(|()| (0..7).map(replace).collect());
    let scale = if rng.one_in(8) { *rng.choose(&NUMBERS) } else { 1.0 };
    let valid = wkt::read(rng.choose::<&str>(&SHAPES)).unwrap().shape;
    let shape = valid.map(&|p| Coord { x: xs[p.x as usize], y: ys[p.y as usize] } * scale);
    let format = rng.below(5);
    let mut bytes = match format {
        0 => wkb::write(&shape, 0, rng.one_in(2)),
        1 => wkb::write(&shape, 4326, rng.one_in(2)),
        2 => text::write(&shape, Format::Wkt, usize::MAX).into_bytes(),
        3 => format!("SRID=4326;{}", text::write(&shape, Format::Wkt, usize::MAX)).into_bytes(),
        _ => text::write(&shape, Format::GeoJson, usize::MAX).into_bytes(),
    };
    for _ in 0..rng.below(4) {
        let start = rng.below(bytes.len() as u64 + 1) as usize;
        let end = bytes.len().min(start + rng.below(9) as usize);
        let (end, replacement) = match rng.below(5) {
            0 => (end, Vec::new()),
            1 => (end, bytes[start..end].repeat(2)),
            2 => (end, bytes[start..end].iter().map(|byte| byte ^ (1 << rng.below(8))).collect()),
            3 => (start, rng.choose(&FRAGMENTS).to_vec()),
            _ => {
                let fragment = rng.choose(&FRAGMENTS).to_vec();
                (bytes.len().min(start + fragment.len()), fragment)
            }
        };
        bytes.splice(start..end, replacement);
    }
    let value = match format {
        0 | 1 => read_binary(&bytes, kind.into(), &TextContext::default()),
        _ => parse(&String::from_utf8_lossy(&bytes), kind),
    };
    value.ok().map(|value| decode(&value).shape)
}

fn compute_in_plane(a: &Shape, b: &Shape, distance: f64, style: Style) {
    use Operation::{Difference, Intersection, SymmetricDifference, Union};
    let _ = (matrix(a, b), holds(Predicate::Covers, a, b), common_point(a, b), validity::is_simple(a));
    let _ = (measure::distance(a, b), measure::area(a), measure::length(a, 1), measure::point_on_surface(a));
    let _ = (measure::centroid(a), edit::convex_hull(a), edit::boundary(a), Space::Plane.entry(a));
    let _ = [false, true].map(|keeps_collapsed| edit::simplify(a, distance, keeps_collapsed));
    let _ = (edit::simplify_preserving_topology(a, distance), validity::make_valid(a), dissolve(a));
    let _ = buffer(a, distance, style);
    let _ = [Intersection, Union, Difference, SymmetricDifference].map(|operation| overlay(operation, a, b));
}

fn compute_on_earth(a: &Shape, b: &Shape, distance: f64, style: Style) {
    let earth = Spheroid::WGS84;
    let _ = (sphere::covers(a, b), earth.is_within(a, b, distance), Space::Earth.entry(a));
    let _ = (earth.distance(a, b), earth.area(a), earth.length(a, 1));
    let _ = (sphere::buffer(a, distance, style), sphere::intersection(a, b));
}
