//! The state of the user interface, and key handling. This module does not draw.

use std::ops::ControlFlow;

use jiff::Timestamp;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::{
    lists::{self, List},
    model::Model,
};

/// The maximum length of a filter in characters.
const MAX_FILTER: usize = 64;

/// A list that the user can open with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    Services,
    Nodes,
    Waiting,
}

impl View {
    pub(super) const ALL: [Self; 3] = [Self::Services, Self::Nodes, Self::Waiting];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Services => "Services",
            Self::Nodes => "Nodes",
            Self::Waiting => "Waiting tasks",
        }
    }

    /// Returns the list, sorted by its first column.
    pub(super) fn list(self, model: &Model, now: Timestamp) -> List {
        let mut list = match self {
            Self::Services => lists::services(model),
            Self::Nodes => lists::nodes(model),
            Self::Waiting => lists::waiting(model, now),
        };
        list.sort(0, false);
        list
    }
}

/// An object whose tasks are shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Details {
    Service(String),
    Node(String),
}

/// The order of a list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sorting {
    pub column: usize,
    pub is_reversed: bool,
}

/// The view, sort order, filter and row that the user has selected.
#[derive(Debug)]
pub(super) struct Screen {
    pub colours: bool,
    pub view: View,
    pub details: Option<Details>,
    /// The sort order of each view, followed by that of the task list.
    orders: [Sorting; 4],
    pub filter: String,
    /// Whether the user is typing a filter.
    pub is_typing: bool,
    /// The selected row, and the ID of its object. The selection follows the object if the order changes.
    selected: (usize, String),
    /// The first row on the screen.
    pub first: usize,
    /// The number of rows that fit on the screen.
    pub height: usize,
}

impl Screen {
    pub(super) fn new(colours: bool) -> Self {
        Self {
            colours,
            view: View::Services,
            details: None,
            orders: Default::default(),
            filter: String::new(),
            is_typing: false,
            selected: Default::default(),
            first: 0,
            height: 1,
        }
    }

    /// Returns the list on the screen.
    pub(super) fn list(&self, model: &Model, now: Timestamp) -> List {
        let mut list = match &self.details {
            None => self.view.list(model, now),
            Some(Details::Service(id)) => lists::tasks(model, now, |task| task.service_id == *id),
            Some(Details::Node(id)) => lists::tasks(model, now, |task| task.node_id == *id),
        };
        list.filter(&self.filter);
        let order = self.order();
        list.sort(order.column, order.is_reversed);
        list
    }

    pub(super) fn order(&self) -> Sorting {
        self.orders[self.order_index()]
    }

    fn order_index(&self) -> usize {
        match self.details {
            Some(_) => View::ALL.len(),
            None => self.view as usize,
        }
    }

    /// Returns the selected row of `list`, and scrolls it into view.
    pub(super) fn select(&mut self, list: &List) -> usize {
        let (at, id) = &self.selected;
        let place = list.rows.iter().position(|row| row.id == *id);
        // If the object is gone, the next one takes its place.
        let row = place.unwrap_or(*at).min(list.rows.len().saturating_sub(1));
        self.choose(row, list);
        row
    }

    fn choose(&mut self, row: usize, list: &List) {
        let id = list.rows.get(row).map(|row| row.id.clone());
        self.selected = (row, id.unwrap_or_default());
        let last = list.rows.len().saturating_sub(self.height);
        let lowest = (row + 1).saturating_sub(self.height);
        self.first = self.first.clamp(lowest, row).min(last.max(lowest));
    }

    /// Handles a key press. Returns `Break` if the user quits.
    pub(super) fn press(&mut self, key: KeyEvent, model: &Model) -> ControlFlow<()> {
        if key.kind == KeyEventKind::Release {
            return ControlFlow::Continue(());
        }
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('c') if is_control => return ControlFlow::Break(()),
            _ if self.is_typing => self.edit(key.code),
            KeyCode::Char('q') => return ControlFlow::Break(()),
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char(digit @ '1'..='3') => self.show(View::ALL[digit as usize - '1' as usize]),
            KeyCode::Tab | KeyCode::Right => self.turn(1),
            KeyCode::BackTab | KeyCode::Left => self.turn(View::ALL.len() - 1),
            KeyCode::Esc | KeyCode::Backspace => {
                if self.filter.is_empty() {
                    self.leave_details();
                }
                self.filter.clear();
            }
            KeyCode::Char('r') => {
                let order = &mut self.orders[self.order_index()];
                order.is_reversed = !order.is_reversed;
            }
            code => self.press_in_list(code, model),
        }
        ControlFlow::Continue(())
    }

    fn edit(&mut self, code: KeyCode) {
        match code {
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Esc => {
                self.is_typing = false;
                self.filter.clear();
            }
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Char(typed) if self.filter.chars().count() < MAX_FILTER => {
                self.filter.push(typed);
            }
            _ => {}
        }
    }

    fn show(&mut self, view: View) {
        self.view = view;
        self.details = None;
        self.filter.clear();
        self.selected = Default::default();
    }

    fn turn(&mut self, steps: usize) {
        self.show(View::ALL[(self.view as usize + steps) % View::ALL.len()]);
    }

    fn leave_details(&mut self) {
        if let Some(Details::Service(id) | Details::Node(id)) = self.details.take() {
            self.selected = (0, id);
        }
    }

    /// Handles a key that concerns the rows.
    fn press_in_list(&mut self, code: KeyCode, model: &Model) {
        let list = self.list(model, Timestamp::now());
        let row = self.select(&list);
        let last = list.rows.len().saturating_sub(1);
        let row = match code {
            KeyCode::Up | KeyCode::Char('k') => row.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => (row + 1).min(last),
            KeyCode::PageUp => row.saturating_sub(self.height),
            KeyCode::PageDown => (row + self.height).min(last),
            KeyCode::Home | KeyCode::Char('g') => 0,
            KeyCode::End | KeyCode::Char('G') => last,
            KeyCode::Char('s') => {
                let order = &mut self.orders[self.order_index()];
                order.column = (order.column + 1) % list.heading.len();
                return;
            }
            KeyCode::Enter => return self.enter(&list, row, model),
            _ => return,
        };
        self.choose(row, &list);
    }

    /// Shows the tasks of the selected service or node. For a waiting task, those are the tasks of its service.
    fn enter(&mut self, list: &List, row: usize, model: &Model) {
        let Some(id) = list.rows.get(row).map(|row| row.id.clone()) else {
            return;
        };
        let details = match (&self.details, self.view) {
            (Some(_), _) => return,
            (None, View::Services) => Details::Service(id),
            (None, View::Nodes) => Details::Node(id),
            (None, View::Waiting) => match model.tasks.get(&id) {
                Some(task) => Details::Service(task.service_id.clone()),
                None => return,
            },
        };
        self.details = Some(details);
        self.filter.clear();
        self.selected = Default::default();
    }
}
