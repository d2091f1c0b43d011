//! TLS with a generated self-signed certificate: `cargo run --example tls`.

use aqueduct::tokio::Listener;
use aqueduct_ecosystem::{Error, tls};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let listener = Listener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    let identity = tls::Identity::new()?;
    let certificate = identity.certificate.clone();
    let (served, called) = tokio::join!(
        tls::serve(&listener, &identity),
        tls::call(addr, certificate)
    );
    served.and(called)?;
    println!("TLS over aqueduct: rustls carried half a megabyte there and back");
    Ok(())
}
