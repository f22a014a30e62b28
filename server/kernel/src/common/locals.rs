//! Storage for the local state of features, which the kernel does not know.

use std::any::Any;
use std::sync::OnceLock;

/// At most one value of each type. A value lives as long as the collection. Lookups take no lock and are linear, so
/// this suits tens of types.
#[derive(Debug, Default)]
pub struct Locals(OnceLock<(Box<dyn Any + Send + Sync>, Box<Locals>)>);

impl Locals {
    /// Returns the value of type `T`, creating it with `init` if there is none. `init` must not use this collection.
    pub fn get_or_init<T: Any + Send + Sync>(&self, init: impl Fn() -> T) -> &T {
        let mut slot = self;
        loop {
            let (value, next) = slot.0.get_or_init(|| (Box::new(init()), Box::default()));
            match value.downcast_ref() {
                Some(value) => return value,
                None => slot = next,
            }
        }
    }

    /// Returns the value of type `T`, creating the default one if there is none.
    pub fn get<T: Any + Send + Sync + Default>(&self) -> &T {
        self.get_or_init(T::default)
    }

    /// Returns the value of type `T` if it has been created.
    pub fn find<T: Any>(&self) -> Option<&T> {
        std::iter::successors(self.0.get(), |(_, next)| next.0.get()).find_map(|(value, _)| value.downcast_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_is_created_once() {
        let locals = Locals::default();
        assert_eq!(locals.find::<u8>(), None);
        assert_eq!((locals.get_or_init(|| 1_u8), locals.get_or_init(|| 2_u16)), (&1, &2));
        assert_eq!((locals.get::<u8>(), locals.get::<u16>(), locals.get::<u32>()), (&1, &2, &0));
        assert_eq!((locals.find::<u16>(), locals.find::<u64>()), (Some(&2), None));
    }
}
