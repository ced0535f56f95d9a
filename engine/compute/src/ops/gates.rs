//! Gates: products with a function of other numbers.

use std::fmt::Debug;

use fleetune_basics::Gate;

use crate::tensor::{DType, Tensor};
use crate::{EngineError, Result};

/// Gates, xIELU and attention sinks. Tensors are contiguous; each is f32 or bf16, whatever the backend's
/// activations are. On the CPU the result of a row does not depend on the other rows.
///
/// # Errors
/// Every method fails for other shapes than stated, and if the device fails.
pub trait GateOps: Debug + Send + Sync {
    /// Computes `f(g) · x`, see [`Gate`]. `g` is `[T, m]`, and `x` is `[T, m·n]`: each gate serves `n`
    /// consecutive values. The result has the shape and dtype of `x`, or of `g` without values.
    fn gate(&self, f: Gate, g: &Tensor, x: Option<&Tensor>) -> Result<Tensor>;

    /// Computes the gradients of [`Self::gate`] for `g` and `x`, each in its shape and dtype. `dy` has
    /// the dtype of the result.
    fn gate_backward(
        &self,
        f: Gate,
        g: &Tensor,
        x: Option<&Tensor>,
        dy: &Tensor,
    ) -> Result<(Tensor, Option<Tensor>)>;

    /// Computes the dot products of `m` consecutive parts of each row: f32 `[T, m]` from two `[T, m·n]`.
    fn dots(&self, a: &Tensor, b: &Tensor, m: usize) -> Result<Tensor>;

    /// Computes `part` of `f` for each element of `x`, `[T, n]`, times that of `dy` if it is given. The
    /// result has the dtype of `x`.
    fn xielu(
        &self,
        f: Xielu<'_>,
        part: XieluPart,
        x: &Tensor,
        dy: Option<&Tensor>,
    ) -> Result<Tensor>;

    /// Adds a score without a value to the softmax of each head (gpt-oss), given the results of
    /// [`Backend::attention`](super::Backend::attention): `lse ← ln(e^lse + e^sink)`, and `out` shrinks
    /// to match, both in place. `sinks` is f32 `[heads]`. The backward pass of attention then needs no
    /// change.
    fn add_sinks(&self, out: &Tensor, lse: &Tensor, sinks: &Tensor) -> Result<()>;

    /// Computes the gradient for the sinks, f32 `[heads]`: `−Σ_t e^(sink − lse) · (dout · out)`, with `out`
    /// and `lse` as [`Self::add_sinks`] left them.
    fn sinks_backward(
        &self,
        dout: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        sinks: &Tensor,
    ) -> Result<Tensor>;
}

/// The activation function of Apertus (arXiv 2411.13010), with `s` for softplus:
///
/// ```text
///   x > 0:  beta · x + s(alpha_p) · x²
///   else:   beta · x + (beta + s(alpha_n)) · (e^min(x, eps) − 1 − x)
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Xielu<'a> {
    /// `alpha_p` and `alpha_n`, each f32 `[1]`. They stay on the device, because training changes them.
    pub alphas: [&'a Tensor; 2],
    pub beta: f32,
    pub eps: f32,
}

/// The value of [`Xielu`], or one of its derivatives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XieluPart {
    Value,
    ByInput,
    ByAlphaP,
    ByAlphaN,
}

/// Checks the operands of [`GateOps::xielu`].
pub(super) fn check_xielu(f: Xielu<'_>, x: &Tensor, dy: Option<&Tensor>) -> Result<()> {
    f.alphas.iter().try_for_each(|it| check("a parameter of xIELU", it, &[1], &[DType::F32]))?;
    part_width("the input of xIELU", x, 1)?;
    dy.map_or(Ok(()), |dy| check("the gradient of xIELU", dy, x.dims(), &FLOATS))
}

/// Element types of gates and values.
pub(super) const FLOATS: [DType; 2] = [DType::F32, DType::BF16];

/// Returns an error unless `tensor` is contiguous, of the shape `dims` and of one of `dtypes`.
pub(super) fn check(what: &str, tensor: &Tensor, dims: &[usize], dtypes: &[DType]) -> Result<()> {
    let (found, dtype, contiguous) = (tensor.dims(), tensor.dtype(), tensor.is_contiguous());
    if found == dims && dtypes.contains(&dtype) && contiguous {
        return Ok(());
    }
    let order = if contiguous { "contiguous" } else { "strided" };
    Err(EngineError::internal(format!(
        "{what}: a {order} tensor {found:?} of {dtype:?}, expected contiguous {dims:?} of {dtypes:?}"
    )))
}

/// Returns the length of each of `parts` equal parts of the rows of `x`.
fn part_width(what: &str, x: &Tensor, parts: usize) -> Result<usize> {
    let (rows, width) = x.dims2()?;
    if width == 0 || !width.is_multiple_of(parts) {
        let why = format!("{what}: rows of {width} numbers, expected {parts} equal parts");
        return Err(EngineError::internal(why));
    }
    check(what, x, &[rows, width], &FLOATS)?;
    Ok(width / parts)
}

/// Checks the operands of [`GateOps::gate`] or of its backward pass, and returns `n`.
pub(super) fn values_per_gate(
    g: &Tensor,
    x: Option<&Tensor>,
    dy: Option<&Tensor>,
) -> Result<usize> {
    let ((rows, gates), values) = (g.dims2()?, x.unwrap_or(g));
    let n = part_width("gated values", values, gates)?;
    check("gates", g, &[values.dim(0)?, gates], &FLOATS)?;
    if let Some(dy) = dy {
        check("the gradient of gated values", dy, &[rows, gates * n], &[values.dtype()])?;
    }
    Ok(n)
}

/// Checks the operands of [`GateOps::dots`], and returns `n`.
pub(super) fn dot_width(a: &Tensor, b: &Tensor, m: usize) -> Result<usize> {
    check("a factor", b, a.dims(), &FLOATS)?;
    part_width("a factor", a, m)
}

/// Checks the operands of [`GateOps::add_sinks`], and returns the width of a head.
pub(super) fn head_width(out: &Tensor, lse: &Tensor, sinks: &Tensor) -> Result<usize> {
    let heads = sinks.elem_count();
    check("sinks", sinks, &[heads], &[DType::F32])?;
    check("log-sum-exps", lse, &[out.dim(0)?, heads], &[DType::F32])?;
    part_width("the output of attention", out, heads)
}
