//! Lloyd's k-means algorithm. Points and centroids are row-major matrices with `width` columns.

use cairn_sql_types::vector::distance::dot;

use super::space::split_mix;

/// All iterations but the last use a sample with this many points per cluster.
const SAMPLE_PER_CLUSTER: usize = 48;
const SAMPLE_ITERATIONS: usize = 6;

/// Number of points in one matrix multiplication.
const CHUNK_POINTS: usize = 512;

/// Groups points into at most `count` clusters. Returns their centroids, and the row numbers of
/// their members. No cluster is empty.
pub(super) fn cluster(points: &[f32], width: usize, count: usize) -> (Vec<f32>, Vec<Vec<usize>>) {
    let points = Points { values: points, width };
    let mut rows: Vec<usize> = (0..points.values.len() / width).collect();
    rows.sort_by_cached_key(|row| split_mix(*row as u64));
    let count = count.min(rows.len());
    let mut clusters: Vec<Vec<usize>> = rows[..count].iter().map(|row| vec![*row]).collect();
    let sample = &rows[..rows.len().min(count * SAMPLE_PER_CLUSTER)];
    let origin = points.mean(sample);
    for rows in std::iter::repeat_n(sample, SAMPLE_ITERATIONS).chain([&rows[..]]) {
        clusters = points.assign(rows, points.centroids(&clusters), &origin);
        clusters.retain(|members| !members.is_empty());
    }
    (points.centroids(&clusters), clusters)
}

/// Returns for each centroid the row numbers of the points that are nearest to it. There must be a
/// centroid.
pub(super) fn assign(points: &[f32], width: usize, centroids: &[f32]) -> Vec<Vec<usize>> {
    let rows: Vec<usize> = (0..points.len() / width).collect();
    Points { values: points, width }.assign(&rows, centroids.to_vec(), &centroids[..width])
}

struct Points<'a> {
    values: &'a [f32],
    width: usize,
}

impl Points<'_> {
    fn get(&self, row: usize) -> &[f32] {
        &self.values[row * self.width..][..self.width]
    }

    fn centroids(&self, clusters: &[Vec<usize>]) -> Vec<f32> {
        clusters.iter().flat_map(|rows| self.mean(rows)).collect()
    }

    fn mean(&self, rows: &[usize]) -> Vec<f32> {
        let mut sums = vec![0.0; self.width];
        for row in rows {
            sums.iter_mut().zip(self.get(*row)).for_each(|(sum, element)| *sum += f64::from(*element));
        }
        sums.into_iter().map(|sum| (sum / rows.len() as f64) as f32).collect()
    }

    /// Groups rows by their nearest centroid. Taking centroids relative to `origin`, which lies
    /// among the points, preserves precision for data that is far from zero.
    fn assign(&self, rows: &[usize], mut centroids: Vec<f32>, origin: &[f32]) -> Vec<Vec<usize>> {
        let mut offsets = Vec::new();
        for centroid in centroids.chunks_mut(self.width) {
            centroid.iter_mut().zip(origin).for_each(|(element, origin)| *element -= origin);
            offsets.push(dot(centroid, centroid) / 2.0 + dot(centroid, origin));
        }
        let (mut clusters, mut chunk) = (vec![Vec::new(); offsets.len()], Vec::new());
        for rows in rows.chunks(CHUNK_POINTS) {
            chunk.clear();
            rows.iter().for_each(|row| chunk.extend_from_slice(self.get(*row)));
            let products = inner_products(&chunk, &centroids, self.width);
            for (row, products) in rows.iter().zip(products.chunks(offsets.len())) {
                let scores =
                    offsets.iter().zip(products).map(|(offset, product)| offset - product).enumerate();
                let nearest =
                    scores.fold((0, f32::INFINITY), |best, next| if next.1 < best.1 { next } else { best });
                clusters[nearest.0].push(*row);
            }
        }
        clusters
    }
}

/// Multiplies `a` by the transpose of `b`.
fn inner_products(a: &[f32], b: &[f32], width: usize) -> Vec<f32> {
    let (m, n, stride) = (a.len() / width, b.len() / width, width as isize);
    let mut products = vec![0.0; m * n];
    let (a, b, out) = (a.as_ptr(), b.as_ptr(), products.as_mut_ptr());
    // SAFETY: The strides describe dense matrices of m × width, width × n and m × n elements, which
    // the three buffers hold. The output is a separate allocation.
    unsafe { matrixmultiply::sgemm(m, width, n, 1.0, a, stride, 1, b, 1, stride, 0.0, out, n as isize, 1) };
    products
}
