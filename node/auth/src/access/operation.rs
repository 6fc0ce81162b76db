//! The permission table for operations that more than one protocol offers. HTTP, Kafka, AMQP and MQTT all look up the
//! required permission here.

use super::permission::Permission;

macro_rules! operations {
    ($( $operation:ident $name:literal => $permission:ident; )*) => {
        /// An application operation, independent of its protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation { $( #[doc = $name] $operation, )* }

        impl Operation {
            pub const ALL: &'static [Operation] = &[ $( Operation::$operation, )* ];

            /// Its row in `docs/reference/access.md`.
            pub fn name(self) -> &'static str {
                match self { $( Operation::$operation => $name, )* }
            }

            pub const fn permission(self) -> Permission {
                match self { $( Operation::$operation => Permission::$permission, )* }
            }
        }
    };
}

operations! {
    ReadFeed "read a feed" => DevicesRead;
    DescribeGroups "describe consumer groups" => DevicesRead;
    ConsumeInGroup "consume as a group member" => DevicesRead;
    SetOffsets "set a group's offsets" => MessagesWrite;
    DeleteGroup "delete a group" => MessagesWrite;
    SendMessage "send a message to a device" => MessagesWrite;
    ReadFeedback "read a device's feedback" => DevicesRead;
    ConsumeFeedback "consume the feedback queue" => MessagesWrite;
    WriteTelemetry "write telemetry" => TelemetryWrite;
    QuerySql "run SQL queries" => DevicesRead;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_table_is_the_enforced_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/access.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (_, table) = page.split_once("\n| operation | permission | HTTP |").unwrap();
        let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
        let documented: Vec<(&str, &str)> = rows
            .map(|row| {
                let cells: Vec<&str> = row.split('|').map(str::trim).collect();
                (cells[1], cells[2].trim_matches('`'))
            })
            .collect();
        let enforced: Vec<(&str, &str)> = Operation::ALL
            .iter()
            .map(|operation| (operation.name(), operation.permission().name()))
            .collect();
        assert_eq!(documented, enforced);
    }
}
