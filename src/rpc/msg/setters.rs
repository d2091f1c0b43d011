//! Defines the `with_*` methods of a struct of settings.

/// Defines a method that sets each field. After `=>`, a line can name a function that converts the
/// argument to the field's type.
macro_rules! setters {
    ($($method:ident($field:ident: $type:ty) $(=> $convert:path)?;)*) => {$(
        #[doc = concat!("Sets [`", stringify!($field), "`](field@Self::", stringify!($field), ").")]
        #[must_use]
        pub fn $method(mut self, $field: $type) -> Self {
            $(let $field = $convert($field);)?
            self.$field = $field;
            self
        }
    )*};
}

pub(super) use setters;
