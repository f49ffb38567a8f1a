//! The program's own `hypot` and `hypotf`, which the shader compiler of wgpu calls. With those of glibc, a program
//! from Debian 12 would need version 2.35 for nothing else, and would not start on RHEL 9.
#![expect(unsafe_code, reason = "the linker must find these functions under their names in C")]

// SAFETY: the signature and the results are those of the function in C.
#[unsafe(no_mangle)]
extern "C" fn hypot(x: f64, y: f64) -> f64 {
    libm::hypot(x, y)
}

// SAFETY: the signature and the results are those of the function in C.
#[unsafe(no_mangle)]
extern "C" fn hypotf(x: f32, y: f32) -> f32 {
    libm::hypotf(x, y)
}
