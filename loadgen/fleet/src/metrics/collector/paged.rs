//! A list that is cheap to clone. A running fleet's collectors are copied under their locks, while agents wait.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

const PAGE_LENGTH: usize = 32;

/// Clones share each page until one of them changes it.
#[derive(Debug, Clone)]
pub(super) struct Paged<T>(Vec<Arc<Vec<T>>>);

impl<T: Clone> Paged<T> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0
            .split_last()
            .map_or(0, |(last, full)| full.len() * PAGE_LENGTH + last.len())
    }

    pub(super) fn push(&mut self, item: T) {
        match self.0.last_mut().filter(|page| page.len() < PAGE_LENGTH) {
            Some(page) => Arc::make_mut(page).push(item),
            None => self.0.push(Arc::new(vec![item])),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flat_map(|page| page.iter())
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().flat_map(Arc::make_mut)
    }
}

impl<T> Index<usize> for Paged<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        &self.0[index / PAGE_LENGTH][index % PAGE_LENGTH]
    }
}

impl<T: Clone> IndexMut<usize> for Paged<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut Arc::make_mut(&mut self.0[index / PAGE_LENGTH])[index % PAGE_LENGTH]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_keeps_its_values_and_shares_unchanged_pages() {
        let mut list = Paged::new();
        for item in 0..100 {
            assert_eq!(list.len(), item);
            list.push(item);
        }
        let copy = list.clone();
        list[40] = 0;
        list.push(100);
        assert!(std::ptr::eq(&raw const list[0], &raw const copy[0]));
        list.iter_mut().for_each(|item| *item += 1);
        assert_eq!([list[39], list[40], list[100]], [40, 1, 101]);
        assert!(copy.iter().copied().eq(0..100));
    }
}
