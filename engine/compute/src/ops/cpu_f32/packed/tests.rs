use super::*;

fn waves(count: usize, phase: f32) -> Vec<f32> {
    (0..count).map(|i| ((i * i % 1013) as f32 * 0.03 + phase).sin()).collect()
}

#[test]
#[ignore = "slow"]
fn every_kernel_has_the_bits_of_plain_loops_on_any_number_of_threads() {
    let shapes = [
        [1, 1, 1],
        [6, 64, 8],
        [13, 131, 37],
        [7, 300, 1030],
        [515, 20, 230],
        [40, 49, 601],
        [50, 200, 16],
    ];
    for ([m, n, k], add) in shapes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        // The matrices are parts of wider ones.
        let (lhs, before) = (waves((m + 1) * (k + 3), 0.0), waves(m * (n + 2), 1.0));
        let rhs = waves((2 * n + 1) * (k + 1), 2.0);
        let (plain, transposed) = (Strides::rows_of(k + 3), Strides { row: 1, column: m + 1 });
        for (left, row, column) in
            [(plain, n + 1, 1), (plain, 1, k + 1), (plain, 2 * n, 2), (transposed, n + 1, 1)]
        {
            let mut expected = before.clone();
            for (i, j) in (0..m).flat_map(|i| (0..n).map(move |j| (i, j))) {
                let to = &mut expected[i * (n + 2) + j];
                for first in (0..k).step_by(chain_length(k)) {
                    let chain = (first..k.min(first + chain_length(k))).fold(0.0, |sum, term| {
                        lhs[i * left.row + term * left.column]
                            .mul_add(rhs[term * row + j * column], sum)
                    });
                    *to = if add || first > 0 { *to + chain } else { chain };
                }
            }
            for (kernel, threads) in kernels().into_iter().flat_map(|it| [(it, 1), (it, 5)]) {
                let mut found = before.clone();
                let product = Product {
                    sizes: [m, n, k],
                    out: (found.as_mut_ptr(), n + 2),
                    lhs: (lhs.as_ptr(), left),
                    rhs: (Right::F32(rhs.as_ptr()), Strides { row, column }),
                    add,
                };
                // SAFETY: the vectors hold the matrices.
                unsafe { kernel.multiply(&product, threads) };
                assert!(found == expected, "{m} {n} {k}, {row} {column}, {}", kernel.width);
            }
        }
    }
}

#[test]
fn tasks_cover_each_strip_once_and_shrink_at_the_end() {
    let sizes = |threads| tasks(2, 12, 5, threads).iter().map(|it| it.1.len()).collect::<Vec<_>>();
    assert_eq!(sizes(1), [4; 6]);
    assert_eq!(sizes(2), [4, 4, 4, 4, 4, 2, 1, 1]);
    let covered =
        tasks(3, 7, 2, 5).into_iter().flat_map(|(band, it)| it.map(move |i| band * 7 + i));
    assert!(covered.eq(0..21));
}
