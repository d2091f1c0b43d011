//! An async client and server that authenticate each other and encrypt their stream.
//!
//!     cargo run --features secure,tokio --example secure_tokio

use std::io;
use std::net::SocketAddr;

use aqueduct::Config;
use aqueduct::secure::{PrivateKey, Security};
use aqueduct::tokio::{Listener, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::main]
async fn main() -> io::Result<()> {
    // Each side has its own private key, and trusts the public key of the other. Separate programs
    // load theirs with `Security::from_files`.
    let (server_key, client_key) = (PrivateKey::generate()?, PrivateKey::generate()?);
    let server = Security::new(&server_key, [client_key.public_key()]);
    let client = Security::new(&client_key, [server_key.public_key()]);

    let config = Config::new().with_security(server);
    let listener = Listener::bind_with("127.0.0.1:0", &config).await?;
    let address = listener.local_addr()?;
    let ((), response) = tokio::try_join!(respond(&listener), request(address, client))?;
    println!("the trusted client got {response}");

    // A client with another key fails in the handshake, and never reaches `accept`.
    let unknown = Security::new(&PrivateKey::generate()?, [server_key.public_key()]);
    match request(address, unknown).await {
        Ok(_) => return Err(io::Error::other("an unknown client was served")),
        Err(error) => println!("the unknown client got {:?}: {error}", error.kind()),
    }
    Ok(())
}

/// Accepts one client, and returns its request in upper case.
async fn respond(listener: &Listener) -> io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    let mut request = [0; 5];
    stream.read_exact(&mut request).await?;
    stream.write_all(&request.to_ascii_uppercase()).await?;
    stream.close().await?;
    Ok(())
}

async fn request(address: SocketAddr, security: Security) -> io::Result<String> {
    let config = Config::new().with_security(security);
    let mut stream = Stream::connect_with(address, &config).await?;
    stream.write_all(b"hello").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
