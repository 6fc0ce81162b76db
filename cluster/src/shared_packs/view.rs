//! Reads rows as they were written: resolves references and hides the internal rows.

use std::io;

use super::references::{is_reference, ReferenceResolver};
use crate::keys;
use crate::storage::StateView;

pub struct ResolvingView(pub Box<dyn StateView>);

impl StateView for ResolvingView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.0.get(key)? {
            Some(value) if is_reference(key, &value) => ReferenceResolver::new(&*self.0).resolve(key, &value).map(Some),
            found => Ok(found),
        }
    }

    fn scan_stored(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        self.0.scan_stored(from, to, each)
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let mut resolver = ReferenceResolver::new(&*self.0);
        let mut next = Some(from.to_vec());
        while let Some(from) = next.take() {
            let mut result = Ok(true);
            self.0.scan(&from, to, &mut |key, value| {
                next = keys::end_of_internal_rows(key);
                result = if is_reference(key, value) {
                    resolver.resolve(key, value).map(|value| each(key, &value))
                } else {
                    Ok(next.is_none() && each(key, value))
                };
                matches!(result, Ok(true))
            })?;
            result?;
        }
        Ok(())
    }
}
