//! A client key and a server key, with settings in which each side trusts the other.

use aqueduct::Config;
use aqueduct_secure::{PrivateKey, Security};

pub(crate) struct Keys {
    pub(crate) client: PrivateKey,
    pub(crate) server: PrivateKey,
}

impl Keys {
    pub(crate) fn new() -> Self {
        let [client, server] = [(); 2].map(|()| PrivateKey::generate().unwrap());
        Keys { client, server }
    }

    /// Returns the settings of the client and of the server.
    pub(crate) fn securities(&self) -> [Security; 2] {
        [
            Security::new(&self.client, [self.server.public_key()]),
            Security::new(&self.server, [self.client.public_key()]),
        ]
    }

    pub(crate) fn configs(&self) -> [Config; 2] {
        self.securities().map(|it| Config::new().with_security(it))
    }
}
