//! Jobs on a quorum queue. AMQP confirms a publish, but not an acknowledgement.

use amqprs::callbacks::ChannelCallback;
use amqprs::channel::{
    BasicAckArguments, BasicConsumeArguments, BasicPublishArguments, BasicQosArguments, Channel,
    ConfirmSelectArguments, QueueDeclareArguments,
};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error;
use amqprs::{Ack, BasicProperties, Cancel, CloseChannel, FieldTable, Nack, Return};
use tokio::sync::mpsc;

use crate::{PAYLOAD, Run, Times, repeat};

/// Reports whether each publish was confirmed.
struct Confirms(mpsc::Sender<bool>);

#[async_trait::async_trait]
impl ChannelCallback for Confirms {
    async fn close(&mut self, _: &Channel, _: CloseChannel) -> Result<(), Error> {
        Ok(())
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), Error> {
        Ok(())
    }

    async fn flow(&mut self, _: &Channel, is_active: bool) -> Result<bool, Error> {
        Ok(is_active)
    }

    async fn publish_ack(&mut self, _: &Channel, _: Ack) {
        self.0.send(true).await.unwrap_or_default();
    }

    async fn publish_nack(&mut self, _: &Channel, _: Nack) {
        self.0.send(false).await.unwrap_or_default();
    }

    async fn publish_return(&mut self, _: &Channel, _: Return, _: BasicProperties, _: Vec<u8>) {}
}

pub async fn jobs(server: &str, run: Run<'_>) -> crate::Result<Times> {
    let (host, port) = server.rsplit_once(':').ok_or("the address has no port")?;
    let login = OpenConnectionArguments::new(host, port.parse()?, "guest", "guest");
    let connection = Connection::open(&login).await?;
    let channel = connection.open_channel(None).await?;
    let (confirm, mut confirms) = mpsc::channel(1);
    channel.register_callback(Confirms(confirm)).await?;
    channel.confirm_select(ConfirmSelectArguments::default()).await?;
    let mut quorum = FieldTable::new();
    quorum.insert("x-queue-type".try_into()?, "quorum".into());
    channel
        .queue_declare(
            QueueDeclareArguments::durable_client_named("jobs").arguments(quorum).finish(),
        )
        .await?;
    channel.basic_qos(BasicQosArguments::new(0, 1, false)).await?;
    let (_, mut jobs) = channel.basic_consume_rx(BasicConsumeArguments::new("jobs", "")).await?;
    let times = repeat(run, async || {
        let queue = BasicPublishArguments::new("", "jobs");
        channel.basic_publish(BasicProperties::default(), PAYLOAD.into(), queue).await?;
        confirms.recv().await.filter(|is_confirmed| *is_confirmed).ok_or("a job was refused")?;
        let job = jobs.recv().await.and_then(|job| job.deliver).ok_or("the channel has closed")?;
        Ok(channel.basic_ack(BasicAckArguments::new(job.delivery_tag(), false)).await?)
    })
    .await;
    // This returns a prefetched job, which another client is waiting for.
    channel.close().await?;
    connection.close().await?;
    times
}
