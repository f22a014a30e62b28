//! Boilerplate shared by all [`Mutation`](crate::pipeline::mutation::Mutation) implementations.

/// Implements the request ID accessor. With `dry`, also implements the methods for `validate_only`.
#[macro_export]
macro_rules! request_fields {
    () => {
        fn request_id(&mut self) -> &mut String {
            &mut self.request_id
        }
    };
    (dry) => {
        $crate::request_fields!();

        fn validate_only(&self) -> bool {
            self.validate_only
        }

        fn with_dry_run(self) -> Self {
            Self { validate_only: true, ..self }
        }

        fn without_dry_run(self) -> Self {
            Self { validate_only: false, ..self }
        }
    };
}
