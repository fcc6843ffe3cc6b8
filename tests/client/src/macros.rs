//! Macros that state the shape of an item, so that the compiler checks it. None of their code runs.

/// Stands for any value of a type.
pub(crate) const fn any<T>() -> T {
    panic!("the shapes are only compiled")
}

/// Gives an item the name `This` for the statements after it.
macro_rules! item {
    ($($segment:ident)::+; $($statement:tt)*) => {
        const _: fn() = || {
            use $($segment)::+ as This;
            $($statement)*
        };
    };
}

/// States one fact about `This`. A struct or an enum with `..` after it may gain fields or variants.
macro_rules! has {
    // A literal needs each field, and `#[non_exhaustive]` forbids it.
    (struct $($fields:tt)?) => {
        has!(@literal [This] $($fields)?)
    };
    (struct { $($field:tt: $type:ty),* } ..) => {
        $(let _: $type = $crate::macros::any::<This>().$field;)*
    };
    // A match without a wildcard needs each variant.
    (enum { $($variant:ident $(($($tuple:tt)*))? $({ $($named:tt)* })?),* }) => {
        match $crate::macros::any::<This>() {
            $(This::$variant { .. } => {})*
        }
        has!(enum { $($variant $(($($tuple)*))? $({ $($named)* })?),* } ..)
    };
    (enum { $($variant:ident $(($($tuple:tt)*))? $({ $($named:tt)* })?),* } ..) => {
        $(has!(@literal [This::$variant] $(($($tuple)*))? $({ $($named)* })?);)*
    };
    (alias $type:ty) => {
        let _: This = $crate::macros::any::<$type>();
    };
    (traits $($bounds:tt)*) => {
        fn implements<T: $($bounds)*>() {}
        implements::<This>();
    };
    (const fn $($segment:ident)::+($($input:ty),*) -> $output:ty) => {{
        const fn call() {
            std::mem::forget::<$output>($($segment)::+($($crate::macros::any::<$input>()),*));
        }
    }};
    (fn $($segment:ident)::+($($input:ty),*) -> impl Iterator<Item = $element:ty>) => {
        let _: Option<$element> = $($segment)::+($($crate::macros::any::<$input>()),*).next();
    };
    (fn $($segment:ident)::+($($input:ty),*) -> $output:ty) => {
        let _: $output = $($segment)::+($($crate::macros::any::<$input>()),*);
    };
    (const $($segment:ident)::+: $type:ty) => {
        let _: $type = $($segment)::+;
    };
    (@literal [$($name:tt)+] $(($($element:ty),*))? $({ $($field:ident: $type:ty),* })?) => {
        let _: This = $($name)+
            $(($($crate::macros::any::<$element>()),*))?
            $({ $($field: $crate::macros::any::<$type>()),* })?;
    };
}
