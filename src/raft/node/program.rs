//! [`Application`]: what a node tells its peers about its program, and requires of theirs.

use bytes::Bytes;

use crate::schema::Schema;
use crate::settings::Program;

#[derive(Debug)]
pub(super) struct Application {
    pub(super) schema: Schema,
    encoded: Bytes,
}

impl Application {
    pub(super) fn new(schema: Schema) -> Result<Self, String> {
        let encoded = schema.encode()?;
        Ok(Application { schema, encoded })
    }
}

impl Program for Application {
    fn schema(&self) -> Bytes {
        self.encoded.clone()
    }

    fn check_peer(&self, theirs: Option<&Schema>) -> Result<(), String> {
        theirs.map_or(Ok(()), |it| self.schema.check_member(it))
    }
}
