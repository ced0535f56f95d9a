//! The sizes at which a tower sees one image.

use serde::{Deserialize, Serialize};

/// Width and height, in pixels unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Extent from left to right.
    pub width: usize,
    /// Extent from top to bottom.
    pub height: usize,
}

impl Size {
    /// Returns width times height.
    #[must_use]
    pub fn area(self) -> usize {
        self.width * self.height
    }
}

/// Treatment of an image of one size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageLayout {
    /// Sizes to which the image is resized, one after the other.
    pub resizes: Vec<Size>,
    /// Pictures that the tower sees apart, in the order of their tokens.
    pub views: Vec<View>,
    /// Pixels along a side of a patch.
    pub patch_size: usize,
    /// Patches along a side of the square that becomes one token.
    pub merge: usize,
}

/// A rectangle of the resized image, such as a tile, or all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// First column of the rectangle.
    pub left: usize,
    /// Its first line.
    pub top: usize,
    /// Size of the rectangle.
    pub source: Size,
    /// Size at which the tower sees it; a multiple of a token's square. An overview is smaller than its
    /// source.
    pub size: Size,
}

impl ImageLayout {
    /// Returns the columns and rows of the patches of `view`.
    #[must_use]
    pub fn patch_grid(&self, view: &View) -> Size {
        Size {
            width: view.size.width / self.patch_size,
            height: view.size.height / self.patch_size,
        }
    }

    /// Returns the columns and rows of the tokens of `view`.
    #[must_use]
    pub fn token_grid(&self, view: &View) -> Size {
        let Size { width, height } = self.patch_grid(view);
        Size { width: width / self.merge, height: height / self.merge }
    }

    /// Returns the rows of the tower's input.
    #[must_use]
    pub fn patches(&self) -> usize {
        self.views.iter().map(|view| self.patch_grid(view).area()).sum()
    }

    /// Returns the tokens that get a row of the projector. Marks around them do not count.
    #[must_use]
    pub fn tokens(&self) -> usize {
        self.views.iter().map(|view| self.token_grid(view).area()).sum()
    }
}
