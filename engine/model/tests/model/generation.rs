//! Generation that continues from cached keys and values.

use fleetune_data::{Conversation, Message, Question, Role};
use fleetune_model::generate::{ConversationCache, Generator, Settings};

use super::fixture;

#[test]
fn an_answer_is_the_same_with_and_without_the_memory_of_earlier_turns() {
    assert_memory_changes_nothing(&Generator::load(&fixture("imports/model"), None).unwrap());
}

#[test]
fn a_conversation_continues_beyond_a_sliding_window() {
    let (from, folder) = (fixture("imports/model"), tempfile::tempdir().unwrap());
    for file in ["model.safetensors", "tokenizer.json", "tokenizer_config.json"] {
        std::fs::copy(from.join(file), folder.path().join(file)).unwrap();
    }
    let config = std::fs::read_to_string(from.join("config.json")).unwrap();
    let mut config: serde_json::Value = serde_json::from_str(&config).unwrap();
    config["model_type"] = "mistral".into();
    config["architectures"] = serde_json::json!(["MistralForCausalLM"]);
    config["sliding_window"] = 32.into();
    std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
    let generator = Generator::load(folder.path(), None).unwrap();
    assert_eq!(generator.spec().window(0), Some(32));
    assert_memory_changes_nothing(&generator);
}

fn assert_memory_changes_nothing(generator: &Generator) {
    let settings = Settings { max_new_tokens: 12, ..Settings::default() };
    let mut messages = vec![Message::new(Role::User, "Name the rules of the library.")];
    let mut memory = ConversationCache::default();
    let answer = |conversation: &Conversation, memory: &mut ConversationCache| {
        generator.respond(&Question::Chat(conversation.clone()), &settings, memory, |_| {}).unwrap()
    };
    for question in ["And the second one?", "Why?", ""] {
        let conversation = Conversation::new(messages.clone()).unwrap();
        let new = answer(&conversation, &mut ConversationCache::default());
        assert_eq!(answer(&conversation, &mut memory), new);
        messages.push(Message::new(Role::Assistant, new.reply.raw));
        messages.push(Message::new(Role::User, question));
    }
    // Another conversation shares only its beginning.
    let other = Conversation::question("Name the keeper.");
    let new = answer(&other, &mut ConversationCache::default());
    assert_eq!(answer(&other, &mut memory), new);
}
