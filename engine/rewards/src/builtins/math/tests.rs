use std::f64::consts::PI;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::spelling::plain;
use super::{Outcome, parser};

fn last(text: &str) -> Option<f64> {
    parser::last(&plain(text)).map(|(number, _)| number.value)
}

fn equal(a: &str, b: &str) -> bool {
    Outcome::read(a).equals(&Outcome::read(b), 1e-6)
}

#[test]
fn reads_the_last_number_in_each_notation() {
    for (text, value) in [
        ("2 and then -$1,234.50.", -1234.5),
        ("1{,}000 or 1\\,000\\,000", 1e6),
        ("1,2345", 2345.0),
        ("pages 10-12", 12.0),
        ("x = −.5", -0.5),
        ("it is...5", 5.0),
        ("2.5e-3", 0.0025),
        ("3 / 4 of the api", 0.75),
        ("$-\\dfrac{1}{8}$", -0.125),
        ("\\frac12", 0.5),
        ("-2\\frac{1}{2}", -2.5),
        ("\\frac{-\\pi}{2}", -PI / 2.0),
        ("\\frac{1}{2}\\pi", PI / 2.0),
        ("2pi", 2.0 * PI),
        ("3 pies", 3.0),
        ("90^\\circ", 90.0),
        (r"It is $2\sqrt{9}$", 6.0),
        (r"1 - \sqrt{9}", -2.0),
        (r"about 1.5 × 10³ m", 1500.0),
        ("10^{2}", 100.0),
        ("25 cm^2 or x_1 m²", 25.0),
        ("3 days: **18**!", 18.0),
        ("3 eggs (18 each)\n", 18.0),
        ("1.\n- 18", 18.0),
        ("It costs $2.5 million in all.", 2.5e6),
        (r"so $5\text{ Billion dollars}$", 5e9),
        (r"\textbf{3} dozen or **2** hundred thousand", 2e5),
        (r"\textbf{3} dozen", 36.0),
        (r"\frac{1}{2} million", 5e5),
        ("a 5-million budget", 5e6),
        ("4 millionaires", 4.0),
        ("20 hundred-dollar bills", 20.0),
        ("7 parts per million", 7.0),
    ] {
        assert_eq!(last(text), Some(value), "{text}");
    }
    for text in ["", "none", "1/0", "1e999"] {
        assert_eq!(last(text), None, "{text}");
    }
}

#[test]
fn spellings_of_one_result_are_equal() {
    for (a, b) in [
        ("50%", "0.5"),
        ("50", "50%"),
        ("0.333333", "1/3"),
        ("12345678901234567890", "12,345,678,901,234,567,890"),
        ("2.88e-19", r"2.88\times10^{-19}"),
        ("6.02e23", "602 * 10^21"),
        ("18 €", "18 dollars"),
        ("1 000", "1000"),
        (r"0.1\overline{6}", "1/6"),
        (r"\binom{5}{2}", "5!/12"),
        (r"\cos 90^\circ", r"\sqrt2^2 - 2"),
        (r"\log_2 8", r"-\sqrt[3]{-27}"),
        (r"\textbf{(C)}\ 12", "C"),
        (r"\textbf{(C) }12", "12"),
        ("x = 1, y = 2", "y=2 and x=1"),
        ("x^{2} + 1", "x^2+1"),
        (r"\begin{pmatrix} 1/2 \\ 3 \end{pmatrix}", r"\begin{bmatrix}0.5\\3\end{bmatrix}"),
    ] {
        assert!(equal(a, b) && equal(b, a), "{a} and {b}");
    }
}

#[test]
fn results_that_look_alike_differ() {
    for (a, b) in [
        ("0.5%", "50%"),
        ("1000001", "1000000"),
        ("-1", "1"),
        ("12345678901234567890", "12345678901234567891"),
        ("12345678901234567890.0", "12345678901234567891"),
        ("0", "3.2e-19"),
        ("7e-8", "5.9e-7"),
        ("2^{2024}", "2^{2025}"),
        ("2^{-2024}", "0"),
        ("(1,234)", "1234"),
        ("0,125", "125"),
        ("x = 3", "y = 3"),
        ("x = 2, y = 1", "1, 2"),
        ("x < 1 or x > 2", "x < 1 and x > 2"),
        ("x^{1}2", "x^{12}"),
        (r"2\mathrm{i}", "2"),
        (r"4\text{ p.m.}", r"4\text{ a.m.}"),
        (r"3\text{ or more}", "3"),
        ("(C) 12", "(D) 12"),
    ] {
        assert!(!equal(a, b) && !equal(b, a), "{a} and {b}");
    }
}

#[test]
fn words_of_magnitude_multiply() {
    let words = [
        ("dozen", "60"),
        ("hundred", "500"),
        ("thousand", "5000"),
        ("million", "5000000"),
        ("billion", "5e9"),
        ("trillion", r"5\times10^{12}"),
        ("hundredth", "0.05"),
        ("hundred thousand", "500,000"),
    ];
    let forms = [
        "5 W",
        "5 Ws",
        "$5 W dollars",
        "5 W km^2",
        r"5\,W",
        r"5\text{ W}",
        r"5\text{Ws of eggs}",
        r"5 \text{ W} \text{ USD per year}",
        r"5\ \mathrm{W}\ \mathrm{kg}",
        r"\text{5 W people}",
        r"\textbf{5} W",
        r"x = \frac{10}{2}\text{ W}",
    ];
    for (word, value) in words {
        for text in forms.map(|form| form.replace('W', word)) {
            assert!(equal(&text, value) && equal(value, &text), "{text}");
            assert!(!equal(&text, "5") && !equal("5", &text), "{text}");
            for (other, _) in words {
                assert_eq!(equal(&text, &format!(r"5\text{{ {other}}}")), other == word, "{text}");
            }
        }
    }
    for (a, b) in [
        ("1.1 Million people", "1100 thousand"),
        ("3/4 million", "750000"),
        ("6 million / 2 million", "3"),
        ("-2 bn", "-2000 million"),
        ("2 million, 3 million", "3000000, 2000000"),
        (r"5\text{ parts per million}", "5"),
        (r"5\text{ dollars/dozen}", "5"),
        (r"5\text{ million per thousand}", "5000000"),
        ("5 millionaires", "5"),
        (r"3.14\text{ (to the nearest hundredth)}", "3.14"),
        (r"20\text{ hundred-dollar bills}", "20"),
    ] {
        assert!(equal(a, b) && equal(b, a), "{a} and {b}");
    }
    for unclear in [r"5\text{ dollars (in millions)}", r"5\text{ hundreds of thousands}"] {
        assert!(["5", "500"].iter().all(|number| !equal(unclear, number)), "{unclear}");
    }
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    for (open, close) in [("(", ")"), ("√", ""), ("(1,", ")"), (r"\text{", "}"), ("2^{", "}")] {
        let text = format!("{}1{}", open.repeat(250), close.repeat(250));
        assert!(equal(&text, &text) && last(&format!("{text} is 7")) == Some(7.0), "{open}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn any_text_equals_itself_and_hides_no_later_number(
        text in r"([0-9{}().,/%eπé²^_!±=x -]|\\frac|\\pi|\\sqrt|\\text\{|, | or | million|dozen|\\cup|\\\{|\\\}){0,20}",
        value in -1e12..1e12f64,
    ) {
        prop_assert!(equal(&text, &text) && last(&text).is_none_or(f64::is_finite));
        prop_assert_eq!(last(&format!("{text} is {value}.")), Some(value));
        prop_assert_eq!(last(&format!("{text} is {value:e}")), Some(value));
    }
}
